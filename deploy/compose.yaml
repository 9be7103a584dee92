# Three nodes that host the actors of the module `shop`, and a gateway that serves them over HTTP.
# Create shop.secret and .env first: see README.md.
name: shop

services:
  shop:
    build:
      context: ..
      dockerfile: deploy/Containerfile
    # The service's name resolves to all replicas.
    command: [up, shop, --dns, "shop:7400"]
    deploy:
      replicas: 3
    # There is no RINGCAST_DATA_DIR: replicas would share the volume, and each node needs its own.
    environment:
      RINGCAST_CLUSTER: shop
      # The number of replicas.
      RINGCAST_EXPECT: "3"
      RINGCAST_SECRET_FILE: /run/secrets/cluster
      RINGCAST_STORE: postgresql://shop:${POSTGRES_PASSWORD:?set it in .env}@postgres/shop
    secrets: [cluster]
    depends_on:
      postgres: {condition: service_healthy}
    healthcheck:
      # The slim image has no curl.
      test: [CMD, python, -c, "import urllib.request; urllib.request.urlopen('http://127.0.0.1:7480/readyz')"]
      interval: 5s
      start_period: 60s
    # Twice NodeConfig.drain_timeout.
    stop_grace_period: 60s
    init: true
    restart: unless-stopped

  # Started only with `--profile gateway`: it needs exposed handlers, and the two functions below.
  gateway:
    profiles: [gateway]
    build:
      context: ..
      dockerfile: deploy/Containerfile
    # Write both functions: user_of identifies the user, and owns decides which actors that user may call.
    command: [gateway, shop, --dns, "shop:7400", --http, "0.0.0.0:8000",
      --authenticate, "shop:user_of", --authorize, "shop:owns"]
    ports: ["127.0.0.1:8000:8000"]
    environment:
      RINGCAST_CLUSTER: shop
      RINGCAST_BOOTSTRAP: join
      RINGCAST_SECRET_FILE: /run/secrets/cluster
    secrets: [cluster]
    healthcheck:
      test: [CMD, python, -c, "import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000/readyz')"]
      interval: 5s
      start_period: 60s
    # Calls in progress get 30 s.
    stop_grace_period: 45s
    init: true
    restart: unless-stopped

  postgres:
    image: postgres:17
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set it in .env}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck:
      # Over TCP: the temporary server that creates the database answers on the Unix socket.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=shop]
      interval: 2s
      retries: 30
    restart: unless-stopped

  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yaml:/etc/prometheus/alerts.yaml:ro
    restart: unless-stopped

secrets:
  cluster:
    # Compose keeps the file's owner and mode, so it must belong to user 10001.
    # Change it in place: running containers do not see a file that has replaced it.
    file: ./shop.secret

volumes:
  postgres:
