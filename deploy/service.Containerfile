FROM python:3.15-slim
WORKDIR /app
COPY requirements.txt .
# RINGCAST_HTTP needs prometheus-client, also if the requirements lack ringcast[http].
RUN pip install --no-cache-dir --requirement requirements.txt prometheus-client \
    && useradd --uid 10001 --create-home shop
COPY shop.py .
# Port 7480 serves the probes of the Kubernetes manifests, and metrics. Keep it internal.
ENV PYTHONUNBUFFERED=1 \
    RINGCAST_HTTP=0.0.0.0:7480
USER 10001
EXPOSE 8000/tcp 7480/tcp 7400-7419/tcp 7400-7419/udp
# As pid 1, uvicorn would miss a SIGTERM while it imports the application. Later, it treats both signals alike.
STOPSIGNAL SIGINT
# The exec form, so that uvicorn gets the signal, and the node can hand its actors over.
CMD ["uvicorn", "shop:app", "--host", "0.0.0.0", "--port", "8000", "--timeout-graceful-shutdown", "10"]
