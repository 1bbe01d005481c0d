#!/bin/bash
# Snapshots of a file that keeps changing. Each must keep the content of its moment.
setup() { unum volume create history; }

# Administrative commands do not wait for a quorum.
snapshot() { remote 'quorum|majority|leader|timed out|deadline|unavailable|not answer' unum volume snapshot history "$@" >/dev/null; }

run() {
  local n=0 all
  while running 5; do
    put /unum/history/file $((++n)) 100000 || continue
    until [ -e /unum/history/.snapshot/$n ] || snapshot $n; do running 2 || return; done
    verify && note progress
    all=$(try ls -v /unum/history/.snapshot)
    for old in $(head -n -3 <<<"$all"); do
      while [ -e "/unum/history/.snapshot/$old" ] && ! snapshot --delete "$old"; do running 2 || return; done
    done
  done
}

verify() { for dir in /unum/history/.snapshot/*; do has "$dir/file" "${dir##*/}" 100000 || return; done; }
