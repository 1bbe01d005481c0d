# One sqlite that writes, with its locks and shared memory. Ends when there is a file "stop".
{
  echo "pragma journal_mode=wal; create table t(n integer primary key);"
  i=0
  while echo "begin immediate; insert into t values($((i += 1)));"; touch ready; sleep 0.1; echo "commit;"; [ ! -e stop ]; do :; done
  echo "select count(*) = $i from t; pragma integrity_check;"
} | sqlite3 -bail db
exit 7
