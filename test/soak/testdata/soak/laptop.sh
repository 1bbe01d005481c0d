#!/bin/bash
# A laptop that saves documents as an editor does, in an ordinary volume and in one that allows offline work.
setup() {
  unum volume create travel
  unum volume set travel --offline yes
  chown 1000 /unum/travel
}

client() {
  local n=0
  try unum keep /unum/travel
  while running 2; do outside_upgrade save $((++n)) && note progress; done
  echo $n >/unum/laptop/count
  try unum offline sync
}

save() {
  for dir in /unum/laptop /unum/travel; do
    put $dir/new "$1" 30000 && try mv $dir/new $dir/$(($1 % 10)) && has $dir/$(($1 % 10)) "$1" 30000 || return
  done
}

verify() {
  for n in $(seq "$(<count)" | tail); do
    for dir in . /unum/travel; do has $dir/$((n % 10)) "$n" 30000; done
  done
}
