# A pipeline whose last part counts what the first has sent. Ends when there is a file "stop".
touch ready
{ i=0; while seq $((i + 1)) $((i += 1000)); [ ! -e stop ]; do sleep 0.1; done; } | gzip -1 | gunzip | tr 0-9 a-j | tr a-j 0-9 |
  awk '$1 != NR { print "line " NR " is " $0; exit } END { print NR % 1000 }'
exit 7
