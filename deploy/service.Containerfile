FROM python:3.13-slim
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir --requirement requirements.txt && useradd --uid 10001 --create-home shop
COPY shop.py .
ENV PYTHONUNBUFFERED=1
USER 10001
EXPOSE 8000/tcp 7400-7419/tcp 7400-7419/udp
# As pid 1, uvicorn would miss a SIGTERM while it imports the application. Later, it treats both signals alike.
STOPSIGNAL SIGINT
# The exec form, so that uvicorn gets the signal, and the node can hand its actors over.
CMD ["uvicorn", "shop:app", "--host", "0.0.0.0", "--port", "8000", "--timeout-graceful-shutdown", "10"]
