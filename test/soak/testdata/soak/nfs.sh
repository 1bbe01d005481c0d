#!/bin/bash
# libnfs writes and reads through a floating address. Unlike a hard mount, it does not repeat a request itself.
setup() { unum share add nfs . --nfs --allow "$SUBNET.0/24" --address "$SUBNET.241"; }

transient='^exit code 124|NFS4ERR_(DELAY|GRACE|STALE_CLIENTID|STALE_STATEID|EXPIRED)|nfs_service failed|[Ss]ocket|timed out'
# libnfs names no cause if the connection breaks while a file is open, and prints nothing if that happens in CLOSE.
transient+='|^exit code 10: Failed to (stat|read from file|write to dest file)|^exit code 1: $'
url() { echo "nfs://$SUBNET.241/nfs/$1?version=4"; }

client() {
  local n=0
  while running 2; do
    put up $((++n)) 3000 # libnfs 4.0.0 cannot write more
    remote "$transient" timeout 20 nfs-cp up "$(url $n)" >/dev/null || continue
    echo $n >>"$SOAK/nfs.acknowledged"
    remote "$transient" timeout 20 nfs-cat "$(url $n)" >down && same up down && note progress
  done
  return 0
}

verify() { while read -r n; do has "$n" "$n" 3000; done <"$SOAK/nfs.acknowledged"; }
