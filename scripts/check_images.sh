#!/usr/bin/env bash
# Builds the images of deploy/, and runs their default commands as the image's user. Needs root, buildah, debootstrap,
# iproute2 and micromamba, but no container engine and no registry: Debian with conda-forge's Python stands in for the
# base image.
set -euo pipefail
cd "$(dirname "$0")/.."

for program in buildah debootstrap ip unshare; do
  command -v $program >/dev/null || { echo "$program is missing: apt-get install buildah debootstrap iproute2" >&2; exit 2; }
done
command -v micromamba >/dev/null || { echo "micromamba is missing, which installs Python: put it on the PATH" >&2; exit 2; }
[ "$(id -u)" = 0 ] || { echo "debootstrap needs root: run sudo make images" >&2; exit 2; }

work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
export BUILDAH_ISOLATION=chroot
# With a store of its own, the stand-in cannot replace a real image of this host.
buildah=(buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs)

make_base() {
  local container root file
  container=$("${buildah[@]}" from scratch)
  root=$("${buildah[@]}" mount "$container")
  unshare --mount debootstrap --variant=minbase bookworm "$root" | tail -n 1
  rm -r "$root/var/cache/apt/archives"
  micromamba create --yes --quiet --always-copy --prefix "$root/opt/python" --relocate-prefix /opt/python \
    --override-channels --channel conda-forge "python=$(cat .python-version)"
  # pip has to reach the package index in the same way as on this host.
  for file in /etc/pip.conf /etc/ssl/certs/ca-certificates.crt; do
    [ ! -f $file ] || install -D --mode 644 $file "$root$file"
  done
  "${buildah[@]}" config --env PATH=/opt/python/bin:/usr/sbin:/usr/bin "$container"
  "${buildah[@]}" commit --quiet --rm "$container" "$(awk '$1 == "FROM" {print $2; exit}' deploy/Dockerfile)"
}

# `try_image IMAGE SCRIPT` runs a script in a container that has only a loopback interface. The script's arguments
# are the image's default command, which `buildah run` would ignore.
try_image() {
  local container command format='{{with .OCIv1.Config}}{{range .Entrypoint}}{{.}} {{end}}{{range .Cmd}}{{.}} {{end}}{{end}}'
  read -ra command <<<"$("${buildah[@]}" inspect --type image --format "$format" "$1")"
  container=$("${buildah[@]}" from --pull-never "$1")
  timeout --signal KILL 120 unshare --net --pid --mount-proc --kill-child \
    sh -c 'ip link set lo up && ip address add 10.0.0.1/24 dev lo && "$@"' sh \
    "${buildah[@]}" run "$container" -- bash -exc "$2" bash "${command[@]}" </dev/null
}

make_base
"${buildah[@]}" build --pull-never --tag oarlock --file deploy/Dockerfile .
"${buildah[@]}" build --pull-never --tag shop deploy/shop

try_image oarlock '
  [ "$(id -u)" = 999 ]
  "$@" &
  until oarlock put greeting hello; do kill -0 $!; sleep 0.5; done
  kill $!
  wait $!
  "$@" &
  until value=$(oarlock get greeting); do kill -0 $!; sleep 0.5; done
  [[ $value == *hello ]]
  kill $!
  wait $!'

# Three shops would need a network between them, so one shop joins a member in its own container.
try_image shop '
  [ "$(id -u)" = 999 ]
  python -c "import secrets; print(secrets.token_hex(32))" >/tmp/secret
  python - <<END &
import signal, oarlock.sync, shop
url, secret = "http://10.0.0.2:7001", open("/tmp/secret", "rb").read()
settings = dict(join=url, peer_url=url, bootstrap_expect=1, secret=secret)
with oarlock.sync.Replica(shop.Shop(), name="founder", data_dir="/tmp/founder", **settings):
    signal.pause()
END
  founder=$!
  SECRET_FILE=/tmp/secret JOIN=http://10.0.0.2:7001 "$@" >/tmp/output &
  until grep "visits:" /tmp/output; do kill -0 $!; sleep 0.5; done
  kill $!
  wait $!
  kill $founder
  [ -n "$(ls /data)" ]'

echo "Both images were built, and their programs ran as the image's user."
