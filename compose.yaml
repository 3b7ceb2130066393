# A server to try locks on: `docker compose up`, then `docker compose exec redis redis-cli`.
services:
  redis:
    build: .
    ports:
      - "127.0.0.1:6379:6379" # only for this machine, since the server has no password
    volumes:
      - data:/data
volumes:
  data:
