#!/bin/bash
# A laptop that saves documents as an editor does, in an ordinary volume and in one that allows offline work.
setup() {
  unum volume create travel
  unum volume set travel --offline yes
  chown 1000 /unum/travel
}

run() {
  local n=0
  try unum keep /unum/travel
  while running 2; do
    ((++n))
    for dir in . /unum/travel; do
      { put $dir/new $n 30000 && try mv $dir/new $dir/$((n % 10)) && has $dir/$((n % 10)) $n 30000; } || continue 2
    done
    note progress
  done
  echo $n >count
  try unum offline sync
}

verify() {
  for n in $(seq "$(<count)" | tail); do
    for dir in . /unum/travel; do has $dir/$((n % 10)) "$n" 30000; done
  done
}
