#!/bin/bash
# An erasure-coded archive, whose files live long enough to become stripes. The final fsck decodes them.
setup() {
  unum volume create archive
  unum volume set archive --ec 2+1
}

run() {
  local n=0 old
  while running 5; do
    put /unum/archive/$((++n)) $n 600000
    ((n <= 60)) || try rm /unum/archive/$((n - 60))
    old=$((n - RANDOM % (n < 60 ? n : 60)))
    has /unum/archive/$old $old 600000 && note progress
  done
}

verify() {
  for file in /unum/archive/*; do has "$file" "${file##*/}" 600000; done
  ((DURATION < 600)) || [[ $(unum df --json) =~ \"converted[a-z_]*\":\ *[1-9] ]] || note error "no block has become a stripe"
}
