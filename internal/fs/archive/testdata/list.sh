#!/bin/sh
# Describes the tree in the current directory. Each release wrote N.backup.gz of a volume that this described as N.list.
export LC_ALL=C
find . -printf '%p %y %m %U %G %T@' ! -type d -printf ' %n %s %l' , -printf '\n' | sort
find . -type f -print0 | sort -z | xargs -0 sha256sum
find . ! -type l -print0 | sort -z | xargs -0 getfacl -nps
