# A job that runs every five minutes.
#
#   docker stack deploy -c cron.yml cron
#   skep cron run cron_report
#   docker service logs cron_report
version: "3.8"
services:
  report:
    image: busybox
    command: ["date"]
    deploy:
      replicas: 0 # only the schedule starts tasks
      restart_policy:
        condition: none
      labels:
        skep.cron.schedule: "*/5 * * * *"
        skep.cron.timezone: Europe/Berlin
        skep.cron.concurrency: forbid
