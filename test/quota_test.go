package test

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestUserQuotas meets a user's quotas through the mount, on two nodes and in a transaction, and restores them from a backup.
func TestUserQuotas(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := folk{up(t, 2)}
	const as, exceeded = "cd /unum/v; setpriv --reuid 4711 --regid 4711 --clear-groups ", "Disk quota exceeded"
	c.does("n1", `unum volume create v; chmod 777 /unum/v; unum volume set v --user-quota 2MiB --user-file-quota 3 --file-quota 9
		unum volume set v --user 4712 --user-quota none`)
	c.does("n1", as+"sh -c 'head -c 2M /dev/urandom > a; mkdir d; touch b'")
	for _, node := range []string{"n1", "n2"} {
		c.fails(node, as+"touch c", exceeded)
		c.fails(node, as+"dd if=/dev/zero of=b bs=1 count=1", exceeded)
	}
	c.fails("n2", "cd /unum/v; touch roots; chown 4711 roots", exceeded)
	c.fails("n2", "cd /unum/v; unum tx sh -c 'echo x > b'", "quota")
	c.does("n2", "cd /unum/v; chown 4712 a; head -c 1M /dev/urandom >> a")
	c.does("n1", as+"sh -c 'echo x > c'")
	c.gets("n1", "df --output=itotal /unum/v | tail -1", "9")

	const list = " | awk 'NR > 1 {$1 = $1; print}' | grep -v ^root"
	const want = "(volume) 3 MiB - 5 9 (default) - 2 MiB - 3 4711 2 B 2 MiB 3 3 4712 3 MiB - 1 3"
	c.gets("n1", "unum volume quota v"+list, want)
	c.does("n2", "unum volume snapshot v s; unum volume send v --snapshot s | unum volume receive w; unum fsck")
	c.gets("n2", "unum volume quota w"+list, want)
	c.gets("n1", "stat -f -c %d /unum/w", "4") // n1 has not used that volume
	c.fails("n2", "unum volume set v --file-quota 4; rm /unum/v/c; unum volume restore v s", "has 5 files, and the file quota is 4")
}

// A rollback that another program disturbs says so, and its repetition completes.
func TestDisturbedVolumeRestore(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := folk{up(t, 1)}
	const restored = "unum volume restore v s; diff -r v/.snapshot/s v; test $(ls v/.snapshot | grep -c ^unum) = 0"
	c.does("n1", `unum volume create v; unum volume set v --quota 8MiB; head -c 6M /dev/urandom > v/old; echo > v/log; unum volume snapshot v s
		rm v/old; sync; until head -c 6M /dev/urandom > v/new; do sleep 0.1; done; sync`)
	c.does("n1", "exec 3<v/new; unum volume restore v s 2>/run/said && exit 1; test $? = 125")
	c.reads("n1", "cat /run/said", "it is half done")
	c.reads("n1", "cat /run/said", "keep removed files open")
	c.does("n1", restored)

	// This program writes throughout the rollback.
	const writing = `rm v/old; (while :; do echo >> v/log; done) >/dev/null 2>&1 & trap "kill $!; wait" EXIT; until [ $(wc -c < v/log) -gt 1 ]; do :; done; `
	c.fails("n1", writing+"unum volume restore v s", "another program changed /unum/v/log")
	c.does("n1", restored)
	c.reads("n1", writing+"unum volume restore --force v s 2>&1", "another program changed /unum/v/log")

	// The root volume keeps what Unum has added since the snapshot, and is checked all the same.
	c.does("n1", "echo > log; mkdir -p .roots/0; unum notify root early; unum volume snapshot root s; mkdir -p .roots/0/image/bin .agents/0; touch .agents/0/a gone; unum notify root kept")
	c.fails("n1", `(while :; do echo >> log; done) >/dev/null 2>&1 & trap "kill $!; wait" EXIT; until [ $(wc -c < log) -gt 1 ]; do :; done
		unum volume restore root s`, "another program changed /unum/log")
	c.reads("n1", "unum volume restore root s; test ! -e gone; ls .agents/0/a .roots/0/image/bin", "restored as it was")
	c.reads("n1", "unum notices", "kept")
}
