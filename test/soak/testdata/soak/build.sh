#!/bin/bash
# One attached command on another node, which keeps editing, building and running a C program.
setup() {
  printf '#include <stdio.h>\nextern int edit;\nint main(void) { printf("%%d\\n", edit); }\n' >main.c
  echo 'main: main.o edit.o' >Makefile
}

run() { try unum run --on n2 "$0" build rebuild | sequence; }

rebuild() {
  local n=0
  while running 3; do
    echo "int edit = $((++n));" >edit.c && MAKEFLAGS='' make -s && ./main || exit
  done
  echo "end $n"
}
