#!/bin/bash
# One attached command from the laptop, which must return each line of its input once.
run() {
  {
    local n=0
    while running 1; do echo $((++n)); done
    echo "end $n"
  } | try unum run --on n3 cat | sequence
}
