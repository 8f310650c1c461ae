# Jellyfin, with the node's Intel or AMD GPU for transcoding. For NVIDIA, set DEVICE=nvidia.com/gpu=all.
# The task runs on a manager. If another node has the GPU, change the constraint.
#
#   docker stack deploy -c devices.yml media
version: "3.8"
services:
  jellyfin:
    image: jellyfin/jellyfin
    labels:
      skep.devices: ${DEVICE:-/dev/dri}
    ports: ["8096:8096"]
    volumes: ["config:/config"]
    deploy:
      placement:
        constraints: [node.role == manager]
      labels:
        skep.ingress.allow: ${ALLOW:-10.0.0.0/8,172.16.0.0/12,192.168.0.0/16}
volumes:
  config:
