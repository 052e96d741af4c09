#!/bin/sh
# Succeeds if the member's process is older than its binary, configuration, credentials or encryption keys.
# It asks the running process, so a restart that an earlier, failed run did not reach is not forgotten.
pid=$(systemctl show --property=MainPID --value quorate)
[ "${pid:-0}" != 0 ] || exit 1
case $(readlink "/proc/$pid/exe") in *' (deleted)') exit 0 ;; esac
# systemd rounds the time down to a second. A file from the future would cause a restart in every run.
started=$(date --date="$(TZ=UTC systemctl show --property=ExecMainStartTimestamp --value quorate)" +%s)
find -L /etc/quorate.yaml /etc/quorate.env /etc/quorate/encryption.key /etc/quorate/encryption-old.key \
    -newermt "@$((started + 1))" ! -newermt now 2>/dev/null | grep -q .
