#!/bin/bash
# Snapshots of a file that keeps changing. Each must keep the content of its moment.
setup() { unum volume create history; }

snapshot() { try unum volume snapshot history "$@" >/dev/null; }

run() {
  local n=0 all
  while running 5; do
    put /unum/history/file $((++n)) 100000 || continue
    snapshot $n && has /unum/history/.snapshot/$n/file $n 100000 && verify && note progress
    all=$(try ls -v -I "backup-*" /unum/history/.snapshot)
    for old in $(head -n -3 <<<"$all"); do snapshot --delete "$old"; done
  done
}

verify() { for dir in /unum/history/.snapshot/[0-9]*; do has "$dir/file" "${dir##*/}" 100000 || return; done; }
