#!/bin/bash
# Sets up and maintains the member on a cloud instance.
#
# cloud.sh provides CLOUD_PACKAGES (command=package) and these functions:
#   cloud_name, cloud_zone, cloud_address   describe this instance
#   cloud_peers                             prints the address of every instance in the group, healthy or not
#   cloud_secret ID                         prints a secret
#   cloud_upload FILE NAME                  stores a backup
#   cloud_data_disk                         prints the data disk's device, or nothing while it is not attached;
#                                           undefined if the boot disk outlives the instance and holds the data
set -euo pipefail
shopt -s inherit_errexit

DATA=/var/lib/quorate
DATA_MOUNT=/etc/systemd/system/var-lib-quorate.mount

# /etc/default/quorate-node may override settings, such as the API endpoints.
for file in /etc/quorate/node.env /etc/quorate/cloud.sh /etc/default/quorate-node; do
    # shellcheck source=/dev/null
    if [[ -e $file ]]; then source "$file"; fi
done

fail() {
    echo "error: $*" >&2
    exit 1
}

http() {
    curl --silent --show-error --fail --globoff --connect-timeout 10 --speed-limit 1 --speed-time 60 "$@"
}

# Usage: http_with_token TOKEN CURL_ARGUMENT... Keeps the token out of the process list.
http_with_token() {
    http --header @<(printf 'Authorization: Bearer %s' "$1") "${@:2}"
}

# Succeeds if the local member responds to this probe with 200.
probe() {
    local status
    status=$(curl --silent --noproxy '*' --max-time 30 --output /dev/null --write-out '%{http_code}' "http://127.0.0.1:2381/$1")
    [[ $status == 200 ]]
}

install_packages() {
    local -x DEBIAN_FRONTEND=noninteractive
    local entry missing=() apt=(apt-get --quiet --yes --no-install-recommends --option DPkg::Lock::Timeout=300)
    for entry in curl=curl jq=jq mkfs.ext4=e2fsprogs openssl=openssl python3=python3 "${CLOUD_PACKAGES[@]}"; do
        command -v "${entry%=*}" >/dev/null || missing+=("${entry#*=}")
    done
    if ((${#missing[@]})); then
        apt-get --quiet update
        "${apt[@]}" install "${missing[@]}"
    fi

    local checksum
    http --location --output "$scratch/quorate.deb" "$PACKAGE_URL"
    checksum=$(sha256sum <"$scratch/quorate.deb" | cut -d' ' -f1)
    [[ $checksum == "$PACKAGE_SHA256" ]] || fail "the package has SHA-256 $checksum, but package_sha256 is $PACKAGE_SHA256"
    "${apt[@]}" install "$scratch/quorate.deb"
}

# Puts the CA in $secrets, which is in memory. The caller removes its key as soon as it has issued the certificates.
fetch_ca() {
    cloud_secret "$CA_SECRET" >"$secrets/secret"
    openssl x509 -in "$secrets/secret" -out "$secrets/ca.crt" || fail "the secret must hold ca.crt and ca.key"
    openssl pkey -in "$secrets/secret" -out "$secrets/ca.key" || fail "the secret must hold ca.crt and ca.key"
    rm "$secrets/secret"
}

# Issues certificates for this instance's address.
certificates() {
    local address
    address=$(cloud_address)
    fetch_ca
    quorate cert member member --dir "$secrets" --hosts "$address,$PEERS_NAME,$CLIENT_NAMES" >/dev/null
    quorate cert client root --dir "$secrets" >/dev/null
    rm "$secrets/ca.key"
    if [[ -e /etc/quorate/configured ]]; then
        openssl verify -CAfile /etc/quorate/ca.crt "$secrets/member.crt" >/dev/null ||
            fail "the secret holds a different CA than this cluster uses; keeping the current certificates"
    fi

    install -m 644 "$secrets/ca.crt" /etc/quorate/ca.crt.new
    install -m 600 -o quorate <(cat "$secrets"/member.{crt,key}) /etc/quorate/member.pem.new
    install -m 600 <(cat "$secrets"/root.{crt,key}) /etc/quorate/root.pem.new
    for file in /etc/quorate/{ca.crt,member.pem,root.pem}; do mv "$file.new" "$file"; done
}

# Points the join name at the group's instances. The server resolves it again at each attempt, so an instance that
# disappears while the cluster is forming does not block it, and one that merely does not respond does.
peers() {
    local address addresses
    addresses=$(cloud_peers | sort -u)
    [[ $addresses ]] || fail "the cloud lists no instances in the group"
    awk -v name="$PEERS_NAME" '$2 != name' /etc/hosts >"$scratch/hosts"
    for address in $addresses; do
        [[ $address =~ ^[0-9]+(\.[0-9]+){3}$ ]] || fail "the cloud lists an invalid address: $address"
        echo "$address $PEERS_NAME"
    done >>"$scratch/hosts"
    if ! cmp --silent "$scratch/hosts" /etc/hosts; then
        install -m 644 "$scratch/hosts" /etc/hosts.quorate
        mv /etc/hosts.quorate /etc/hosts
        echo "instances: ${addresses//$'\n'/ }"
    fi
}

# Usage: first_block_device PATH... Prints the first that exists. A disk's name depends on the machine type.
first_block_device() {
    local path
    for path in "$@"; do
        if [[ -b $path ]]; then
            echo "$path"
            return
        fi
    done
}

# Usage: format_if_blank DEVICE. Accepts a file system that this function created, and refuses any other content.
# A new encrypted disk may read as random bytes, so "blank" means that it has no known signature.
format_if_blank() {
    local signature status=0
    # blkid reports a disk that it cannot read in the same way as a blank one.
    dd if="$1" of=/dev/null bs=1M count=4 status=none || fail "cannot read the data disk $1"
    signature=$(blkid --probe --output export "$1") || status=$?
    if ((status == 0)) && grep -qx LABEL=quorate <<<"$signature" && grep -qx TYPE=ext4 <<<"$signature"; then return; fi
    ((status == 2)) || fail "the data disk $1 is not blank, so it was not formatted: ${signature//$'\n'/ }"
    if dumpe2fs -h -o superblock=32768 -o blocksize=4096 "$1" &>/dev/null; then
        fail "the data disk $1 holds a damaged file system, so it was not formatted; repair it with e2fsck"
    fi
    mkfs.ext4 -q -b 4096 -L quorate "$1"
}

# Mounts the data disk, and makes the member depend on that file system. Without it, the member would start empty on the
# boot disk and be deleted with the instance. Only the first setup gets here, so no later boot can format anything.
mount_data_disk() {
    local device uuid
    device=$(cloud_data_disk)
    until [[ $device ]]; do
        echo "waiting for the data disk to be attached"
        sleep 5
        device=$(cloud_data_disk)
    done
    format_if_blank "$device"
    uuid=$(blkid --probe --output value --match-tag UUID "$device")
    install -d "$DATA" /etc/systemd/system/quorate.service.d
    printf '[Mount]\nWhat=/dev/disk/by-uuid/%s\nWhere=%s\nType=ext4\nOptions=nofail\n' "$uuid" "$DATA" >"$DATA_MOUNT"
    printf '[Unit]\nRequiresMountsFor=%s\nAssertPathIsMountPoint=%s\n' "$DATA" "$DATA" \
        >/etc/systemd/system/quorate.service.d/data-disk.conf
    mountpoint --quiet "$DATA" || mount -t ext4 "$device" "$DATA"
    systemctl daemon-reload
}

setup() {
    local name zone address
    install_packages
    if declare -F cloud_data_disk >/dev/null; then mount_data_disk; fi
    certificates
    peers
    name=$(cloud_name)
    zone=$(cloud_zone)
    address=$(cloud_address)
    jq --arg name "$name" --arg zone "$zone" --arg url "https://$address" \
        '{$name, $zone, "advertise-client-urls": "\($url):2379", "initial-advertise-peer-urls": "\($url):2380"} + .' \
        <<<"$SERVER_SETTINGS" >/etc/quorate.yaml
    echo "$SERVER_ENV" >/etc/quorate.env
    quorate config check /etc/quorate.yaml
    systemctl enable --now --no-block quorate.service quorate-node@{peers,certificates,backup}.timer
    touch /etc/quorate/configured
}

cluster_snapshot() {
    QUORATE_ENDPOINTS=https://127.0.0.1:2379 QUORATE_CACERT=/etc/quorate/ca.crt \
        QUORATE_CERT=/etc/quorate/root.pem QUORATE_KEY=/etc/quorate/root.pem \
        python3 /etc/quorate/cluster_snapshot.py "$@" "${KEY_OPTIONS[@]}"
}

# Runs on every member at the same time, so only the leader uploads. A named keyspace that cannot be saved fails the
# task, but only after the upload of the others.
backup() {
    probe leader || return 0
    local locked name file status=0
    locked=$(cluster_snapshot locked)
    if [[ $locked ]] && (fetch_ca); then
        for name in $locked; do quorate cert client "root@$name" --dir "$secrets" --days 1 >/dev/null || true; done
    fi
    rm -f "$secrets/secret" "$secrets/ca.key"
    file=$(cluster_snapshot save "$scratch/$(date -u +%Y%m%dT%H%M%SZ)" --certs "$secrets" ${IGNORE_ZONES:+--ignore-zones}) || status=$?
    [[ $file ]] || return "$status"
    cloud_upload "$file" "${file##*/}"
    echo "uploaded ${file##*/}"
    return "$status"
}

require_empty_member() {
    [[ -e /etc/quorate/configured ]] || fail "the setup has not finished; see journalctl -u quorate-setup"
    [[ ! -e $DATA_MOUNT ]] || mountpoint --quiet "$DATA" || fail "the data disk is not mounted at $DATA"
    [[ ! -e $DATA/member ]] || fail "this member has data; use a new instance"
}

# Usage: install_data DIRECTORY. Restarts the member on a copy of DIRECTORY, and keeps what it had on the boot disk.
install_data() {
    local previous entries=(-mindepth 1 -maxdepth 1 ! -name lost+found)
    previous=$DATA.before-restore-$(date +%s)
    systemctl stop quorate.service
    # $DATA may be a mount point, so its entries are replaced instead of the directory itself.
    install -d -m 700 "$previous"
    find "$DATA" "${entries[@]}" -exec mv --target-directory "$previous" {} +
    # The copy gets its final names only when it is complete, so that the member never starts on a part of it.
    cp --archive "$1" "$DATA/.incoming"
    chown -R quorate: "$DATA/.incoming"
    sync --file-system "$DATA"
    find "$DATA/.incoming" "${entries[@]}" -exec mv --target-directory "$DATA" {} +
    rm -r "$DATA/.incoming"
    sync --file-system "$DATA"
}

# Usage: adopt DEVICE. Continues as the member whose disk that is. Copies its data, and leaves the disk as a fallback.
adopt() {
    local source
    require_empty_member
    [[ -b $1 ]] || fail "$1 is not a block device"
    old_disk=$(mktemp -d -p /run)
    mount --read-only "$1" "$old_disk"
    # A boot disk has the data directory at its usual path, and a data disk at its root.
    source=$old_disk$DATA
    [[ -e $source ]] || source=$old_disk
    [[ -e $source/member ]] || fail "$1 holds no member's data"
    install_data "$source"
    # The member is not ready until a majority has been adopted.
    systemctl start --no-block quorate.service
}

# Usage: start_from COMMAND... Starts a cluster of one from a restore command. Instances without data then join it.
start_from() {
    local name url
    require_empty_member
    name=$(jq -r .name /etc/quorate.yaml)
    url=$(jq -r '."initial-advertise-peer-urls"' /etc/quorate.yaml)
    "$@" "${KEY_OPTIONS[@]}" --data-dir "$scratch/data" --name "$name" --initial-cluster "$name=$url" \
        --initial-advertise-peer-urls "$url" --initial-cluster-token "restored-$(date +%s)"
    install_data "$scratch/data"
    systemctl start quorate.service
}

# Usage: sort_options OPTION... Adds to KEY_OPTIONS, SKIP_OPTIONS and OTHER_OPTIONS.
sort_options() {
    while (($#)); do
        if [[ $1 =~ ^--(skip-keyspace|encryption-[a-z-]+)$ ]]; then set -- "$1=${2-}" "${@:3}"; fi
        case $1 in
        --encryption-*) KEY_OPTIONS+=("$1") ;;
        --skip-keyspace=*) SKIP_OPTIONS+=("$1") ;;
        *) OTHER_OPTIONS+=("$1") ;;
        esac
        shift
    done
}

# Usage: restore FILE [OPTION...], with the options of `quorate snapshot restore`, and --skip-keyspace.
restore() {
    local source=$1 selection=
    sort_options "${@:2}"
    require_empty_member
    # A URL or a pipe can only be a plain snapshot.
    if [[ -f $1 ]]; then
        source=$scratch/default.db
        selection=$(cluster_snapshot unpack "$1" "$source" "${SKIP_OPTIONS[@]}")
    fi
    start_from quorate snapshot restore "$source" ${selection:+"$selection"} "${OTHER_OPTIONS[@]}"
    if [[ -f $1 ]]; then restore-keyspaces "$1"; fi
}

# Usage: restore-keyspaces FILE [OPTION...]. The second half of `restore`, which waits for the other voters to join.
restore-keyspaces() {
    sort_options "${@:2}"
    cluster_snapshot restore "$1" --scratch "$scratch" --members "$(jq '."cluster-size"' /etc/quorate.yaml)" "${SKIP_OPTIONS[@]}" ||
        fail "the default keyspace is restored; add the missing ones with: quorate-node restore-keyspaces ${1@Q}"
}

# Usage: recover [OPTION...], with the options of `quorate backup restore` that select a point.
recover() {
    local archive
    archive=$(jq -er '."backup-url"' /etc/quorate.yaml) || fail "continuous_backup is off"
    set -a
    # shellcheck source=/dev/null
    source /etc/quorate.env
    set +a
    start_from quorate backup restore "$archive" "$@"
}

clean_up() {
    rm -rf "$scratch" "$secrets"
    if [[ $old_disk ]]; then
        if mountpoint --quiet "$old_disk"; then umount "$old_disk"; fi
        rmdir "$old_disk"
    fi
}

KEY_OPTIONS=() SKIP_OPTIONS=() OTHER_OPTIONS=()
if [[ $KEY_SECRET ]]; then KEY_OPTIONS=("--encryption-key-command=/usr/local/sbin/quorate-node key"); fi

case "${1-} $#" in
# The server runs this one as its own user, which cannot create the directories below.
"key 1")
    [[ $KEY_SECRET ]] || fail "encryption at rest is off"
    cloud_secret "$KEY_SECRET"
    exit
    ;;
"setup 1" | "peers 1" | "certificates 1" | "backup 1" | "adopt 2" | "restore "[2-9] | "restore "?? | "restore-keyspaces "[2-9] | "restore-keyspaces "?? | "recover "*) ;;
*) fail "usage: quorate-node setup | peers | certificates | backup | key | adopt DEVICE | restore[-keyspaces] FILE [OPTION...] | recover [OPTION...]" ;;
esac
scratch=$(mktemp -d -p /var/tmp)
secrets=$(mktemp -d -p /run)
old_disk=''
trap clean_up EXIT
"$@"
