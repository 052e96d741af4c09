#!/bin/sh
# Installs this member in /etc/quorate and starts it with the systemd unit of the package. Run it as root.
# Running it again installs renewed certificates. It never replaces a key or an installed configuration.
#
#   --keep-data  Start from the data in /var/lib/quorate, such as a restored backup.
set -eu
umask 077

source=$(dirname "$0")
target=/etc/quorate

fail() {
    echo "install.sh: $1" >&2
    exit 1
}

case "$*" in
    '' | --keep-data) ;;
    *) fail "the only option is --keep-data" ;;
esac
[ "$(id -u)" = 0 ] || fail "run this as root"
id quorate >/dev/null 2>&1 || fail "there is no user named quorate; install the package first"
for key in member.key encryption.key; do
    if [ -e "$target/$key" ] && ! cmp -s "$source/$key" "$target/$key"; then
        fail "$target/$key exists and is another key, so this host belongs to another member or cluster"
    fi
done
installed=$(readlink /etc/quorate.yaml || true)
if [ "$installed" != "$target/quorate.yaml" ]; then
    if systemctl is-active --quiet quorate; then
        fail "quorate is running with another configuration; stop it first"
    fi
    if [ $# = 0 ] && [ -n "$(ls -A /var/lib/quorate 2>/dev/null)" ]; then
        fail "/var/lib/quorate holds data; move it away, or pass --keep-data if it is this cluster's"
    fi
fi

put() {
    install -o root -g quorate -m 640 "$source/$1" "$target/$1.new"
    mv "$target/$1.new" "$target/$1"
}

install -d -o root -g quorate -m 750 "$target"
put ca.crt
put member.crt
put member.key
put encryption.key
[ -e "$target/quorate.yaml" ] || put quorate.yaml
chown root:quorate "$target/quorate.yaml"
chmod 640 "$target/quorate.yaml"

if [ -e "$source/quorate.env" ]; then
    if [ ! -e /etc/quorate.env ]; then
        install -m 600 "$source/quorate.env" /etc/quorate.env
    elif ! cmp -s "$source/quorate.env" /etc/quorate.env; then
        echo "install.sh: keeping /etc/quorate.env, which differs from $source/quorate.env" >&2
    fi
fi
if [ "$installed" != "$target/quorate.yaml" ]; then
    ln --symbolic --force --backup=numbered "$target/quorate.yaml" /etc/quorate.yaml
fi

setpriv --reuid quorate --regid quorate --init-groups quorate config check /etc/quorate.yaml >/dev/null
# The unit is ready only when there is a quorum, so waiting for it here would block the other installations.
systemctl enable --quiet quorate
systemctl start --no-block quorate
echo "Installed in $target. Follow the member with: journalctl --follow --unit quorate"
