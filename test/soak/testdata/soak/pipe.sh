#!/bin/bash
# One attached command from the laptop, which must return each line of its input once.
run() {
  touch /run/u && mount --bind "$(command -v unum)" /run/u # the build directory may be closed to users
  {
    local n=0
    while running 1; do echo $((++n)); done
    echo "end $n"
  } | try setpriv --reuid 1000 --regid 1000 --clear-groups /run/u run --on n3 cat | sequence
}
