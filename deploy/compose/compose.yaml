# Canary and Jaeger. The files regions.toml, secrets, jaeger.yaml and jaeger-ui.json must be in the same folder.
services:
  canary:
    image: registry.example.com/canary:0.8.0
    command: [run, --journal, /var/lib/canary/canary.sqlite]
    environment:
      CANARY_CONFIG: /etc/canary/regions.toml
    env_file: secrets
    volumes:
      - ./regions.toml:/etc/canary/regions.toml:ro
      - journal:/var/lib/canary
    ports:
      - "127.0.0.1:9464:9464"       # the live page
    read_only: true
    cap_drop: [ALL]
    tmpfs: [/tmp]
    stop_grace_period: 60s          # to export the last traces
    restart: unless-stopped

  jaeger:
    image: jaegertracing/jaeger:2.12.0
    command: [--config, /etc/jaeger/jaeger.yaml]
    volumes:
      - ./jaeger.yaml:/etc/jaeger/jaeger.yaml:ro
      - ./jaeger-ui.json:/etc/jaeger/jaeger-ui.json:ro
    ports:
      - "127.0.0.1:16686:16686"     # the web pages
      - "127.0.0.1:4318:4318"       # for the spans of your chat servers
    restart: unless-stopped

volumes:
  journal:
