# A typical Redis deployment: an AOF, a password in a secret, and a backup job.
# `check` switches it to Cairn and back by changing only the image of the `redis` service.
services:
  redis:
    image: redis:8.8 # The swap changes this line.
    command: sh -c 'exec redis-server --appendonly yes --requirepass "$$(cat /run/secrets/password)"'
    secrets: [password]
    volumes: ["data:/data"]
    healthcheck:
      test: redis-cli --no-auth-warning -a "$$(cat /run/secrets/password)" ping | grep PONG
      interval: 1s
      retries: 120

  backup:
    image: redis:8.8
    init: true
    secrets: [password]
    volumes: ["data:/data:ro", "backups:/backups"]
    command:
      - sh
      - -c
      - |
        export REDISCLI_AUTH="$$(cat /run/secrets/password)"
        while true; do
          before=$$(redis-cli -h redis lastsave)
          sleep 1
          if [ -e /backups/paused ]; then echo >/backups/idle && continue; fi
          redis-cli -e -h redis bgsave || continue
          while [ "$$(redis-cli -h redis lastsave)" = "$$before" ]; do sleep 0.2; done
          cp /data/dump.rdb /backups/new && mv /backups/new /backups/dump.rdb
        done

secrets:
  password:
    file: ./password

volumes:
  data:
  backups:
