#!/bin/bash
# The two containers of compose.yaml. Every acknowledged record must last.
setup() {
  export IMAGE SUBNET
  unum apply --name soak "$SOAK/compose.yaml"
}

# ask N has the time limits and messages of the PostgreSQL client.
ask() {
  python3 -ISc '
import socket, sys
try:
    s = socket.create_connection((sys.argv[1], 17000), 20)
except OSError as e:
    sys.exit("connection failed: " + (e.strerror or "timeout expired"))
s.settimeout(None)
s.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
for option, value in (socket.TCP_KEEPIDLE, 5), (socket.TCP_KEEPINTVL, 5), (socket.TCP_KEEPCNT, 60):
    s.setsockopt(socket.IPPROTO_TCP, option, value)
try:
    s.sendall(sys.argv[2].encode() + b"\n")
    answer = s.makefile().read()
except OSError as e:
    answer = str(e)
print(answer) if "\nsum " in answer else sys.exit("connection lost: " + answer)' "$SUBNET.244" "$1"
}

sum() { seq -f %07.0f "$1" | md5sum | cut -c-32; }

client() {
  local n=1 answer who node id
  local -A lives
  while running 2; do # a record whose answer was lost is repeated
    answer=$(remote '^exit code 1: connection' ask $n) || continue
    while read -r _ who node id; do # a container cannot reach the journal
      [ "${lives[$who]-}" = "$id" ] || (UNUM_NODE=$node started "$who")
      lives[$who]=$id
    done < <(grep ^unit <<<"$answer")
    equal answer "$(grep -v ^unit <<<"$answer")" "sum $(sum $n) -" && note progress
    echo $((n++)) >"$SOAK/records"
  done
  return 0
}

verify() {
  local n
  n=$(<"$SOAK/records")
  same <(head -n "$n" /unum/.volumes/0/soak_data/log) <(seq -f %07.0f "$n")
}
