#!/bin/bash
# Notes when this node's kernel gains or loses a workload's floating address.
client() {
  local -A owner=([241]=nfs [242]=postgres [243]=s3 [244]=compose) last
  local line kind name
  exec 4< <(exec ip -4 -o monitor address) # it also reports each renewal
  local monitor=$!
  until [ -e "$SOAK/stop" ]; do sleep 1; done && kill $monitor &
  while read -r line; do
    [[ $line =~ inet\ "$SUBNET".(24[1-4])/32 ]] || continue
    name=${owner[${BASH_REMATCH[1]}]} kind=gained
    [[ $line = Deleted* ]] && kind=lost
    [ "${last[$name]-}" = $kind ] || note $kind
    last[$name]=$kind
  done <&4
}
