#!/bin/bash
# Queued jobs that last for the whole soak, with a lock and unsynced appends. Two of them can be replaced.
setup() {
  for on in n1 n2 n3 n1,n2 n2,n3; do unum submit --cpus 0.25 --on $on "$BASH" "$0" jobs append $on; done >ids
}

append() {
  started "$1"
  exec 4>"$1" && try flock -w 60 4 || exit
  local n=0
  while running 0.5; do
    echo $((++n)) >&4 || note error "cannot append line $n"
    ((n % 6)) && continue
    flock -n "$1" true && note wrong "its lock is free"
    same "$1" <(seq $n) && note progress
  done
  echo $n >"$1.count"
}

verify() {
  try xargs -n1 unum wait <ids
  for count in *.count; do same "${count%.count}" <(seq "$(<"$count")"); done
}
