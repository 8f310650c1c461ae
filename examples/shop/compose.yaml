# A Compose project with a build, PostgreSQL, a migration and secrets. It needs no registry of your own.
# Set the passwords in .env, and run in this directory:
#   skep stack deploy
name: shop
services:
  web:
    build: web
    ports: ["${PORT}:80"]
    secrets: [api_key]
    stop_grace_period: 1s
    depends_on:
      migrate: {condition: service_completed_successfully}
    deploy:
      replicas: 2
      update_config: {order: start-first, failure_action: rollback}
      rollback_config: {order: start-first}

  # The condition above makes this service a job. It runs in each deployment.
  migrate:
    image: postgres:17
    command:
      - sh
      - -c
      - PGPASSWORD=$$(cat /run/secrets/db_password) psql -h db -U postgres -v ON_ERROR_STOP=1 -f /schema.sql
    volumes: ["./schema.sql:/schema.sql:ro"]
    secrets: [db_password]
    depends_on:
      db: {condition: service_healthy}

  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    volumes: ["data:/var/lib/postgresql/data"]
    secrets: [db_password]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      interval: 2s
      start_period: 2m

volumes:
  data:

secrets:
  api_key: {environment: API_KEY}
  db_password: {environment: DB_PASSWORD}
