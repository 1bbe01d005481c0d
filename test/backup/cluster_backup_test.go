package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func refuses(c harness.BackupLab, script, pattern string) {
	c.T.Helper()
	c.Exits(125, script, pattern)
}

// fill creates two nested volumes with an archive of several parts.
func fill(c harness.BackupLab) {
	c.OK(`mkdir -p /unum/home/ana; echo draft > /unum/home/ana/thesis; chown -R 4001:4100 /unum/home/ana
		unum volume create src --at /unum/home/src; unum volume set src --quota 500M
		cd /unum/home/src; head -c 40M /dev/urandom > large; ln large link; truncate -s 1T holes`, "")
}

func TestBackupCommands(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 1)
	fill(c)
	refuses(c, "ln -s /unum/home inside; create inside/new", "inside the shared file system")
	c.OK("echo hidden | unum secret set token; unum backup create plain", `secret.*\(full\)`)

	// A disk that is too small, and later not mounted.
	refuses(c, "mkdir disk; mount -t tmpfs -o size=30M none disk; create disk/b", "no space left.*resume")
	c.OK("mount -o remount,size=99M disk; create disk/b", `resuming.*\(incremental, encrypted\)`)
	refuses(c, "umount disk; create disk/b", "may not be mounted")

	c.OK("create b; cp -a /unum/home/src/large before", `\(full, encrypted\)`)
	c.OK(`mv /unum/home/ana /unum/home/anna; echo final >> /unum/home/anna/thesis; echo more >> /unum/home/src/link
		create b; unum backup verify b --identity key; unum backup list b`, `wrote [\d.]+ KiB.*: ok\n.*: ok\n.*complete\n.*complete\n`)
	refuses(c, "restore b", "in use")
	refuses(c, "age-keygen -o wrong; unum backup restore b --identity wrong", "wrong key")
	refuses(c, "restore b --path /unum/home/anna/thesis", "already exists")
	refuses(c, "restore b --path /unum/home/ana", "no such file")
	c.OK("f=/unum/home/anna/thesis; rm $f; restore b --path $f; cat $f; stat -c %u $f; ls /unum/home/anna", "draft\nfinal\n4001\nthesis\n$")
	c.OK("restore b --path /unum/home --to .; tree home > got; tree /unum/home | diff - got", "")
	c.OK("restore b --backup $(ls b/data | head -1) --path /unum/home/src/link --to old; cmp old before", "")
	refuses(c, "restore b --volume src --force", "--as")
	c.OK("restore b --volume src --as copy; tree /unum/copy > got; tree /unum/home/src | diff - got; unum volume list | grep copy", "500")
	refuses(c, "restore b --volume src --as copy --force", "in use")

	c.OK("UNUM_SOCKET=$PWD/none restore b --path /unum/home/anna/thesis --to alone; cat alone", "no cluster answers.*final")

	c.OK("mkdir ro; mount --bind -o ro b ro; restore ro --path /unum/home/anna/thesis --to from-ro; umount ro; cat from-ro; ! ls -A b | grep active", "do not prune.*final")

	refuses(c, `printf 12345678 | dd of=$(ls b/data/*/volume-1/00000001-*) bs=1 seek=999 conv=notrunc
		restore b --path /unum/home/src/large --to bad`, `00000001-.* is damaged`)
	refuses(c, "test ! -e bad; unum backup verify b", "2 of 2 backups")
	c.OK("create b --keep-last 1; unum backup verify b --identity key; ls b/backups | wc -l", "src is backed up in full.*: ok\n1\n$")
	refuses(c, "restore b --volume src --as copy", "in use") // copy now has this backup's snapshot too

	// A volume that is being received does not hold up the others.
	refuses(c, "m=/unum/copy/unum-receive.unfinished; mkdir -m 700 $m; touch $m/lock; echo saved > /unum/new; create b", "is partial.*volume copy")
	c.OK("restore b --path /unum/new --to .; cat new", "saved")
	refuses(c, "restore b --path /unum --to all", "lacks volume copy")
}

// A tree that is too deep is named by the backup and by each restore that it concerns, and everything else returns.
func TestPartialBackup(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 1)
	c.OK(`cd /unum; echo saved > file; name=$(printf %0255d 0); mkdir deep
		for i in $(seq 40); do p=new/$(yes $name | head -13 | paste -sd/); mkdir -p $p; mv deep $p; mv new deep; done`, "")
	refuses(c, "create b", "left out of volume root: deep/0.*is partial")
	refuses(c, "create b --keep-last 1", "removed backup.*is partial")
	c.OK("restore b --path /unum/file --to .; cat file", "saved")
	c.Lab("down")
	c = harness.UpForBackups(t, c.Dir, 1)
	refuses(c, "restore b", "not in the backup: /unum/deep/0.*restored the cluster.*is partial")
	c.OK("cat /unum/file", "saved")

	c.OK("rm -r b/backups/* b/data/*/volume-0-omitted; restore b --path /unum/file --to again; cat again", "saved")
	refuses(c, "restore b --volume root --as copy", "files of volume root may be missing.*restored volume copy.*their list is lost")
	c.OK("cat /unum/copy/file", "saved")
}

// A backup to a bucket, here one that the cluster serves itself, is read back and pruned.
func TestBackupToBucket(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 1)
	c.OK(`mkdir -m 777 /unum/bucket; unum share add bucket /unum/bucket --s3; unum share certificate > ca.pem; unum key create nobody > s3.env
		echo AWS_ENDPOINT_URL=https://`+fmt.Sprint(c.LabNodes()[0].Addr)+`:7402 >> s3.env; head -c 17M /dev/urandom > /unum/file`, "")
	const bucket = " s3://bucket/nightly --credentials s3.env "
	refuses(c, "create"+bucket, "certificate")
	c.OK("export SSL_CERT_FILE=ca.pem; create"+bucket+"; echo more >> /unum/file; create"+bucket+"--keep-last 1\n"+
		"restore"+bucket+"--path /unum/file --to got; cmp got /unum/file; unum backup verify"+bucket, "full.*incremental.*removed.*checksums ok")
}

// A restore onto a larger cluster refuses a damaged backup, is killed in a full archive and in an increment, and is repeated.
func TestInterruptedRestore(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 1)
	fill(c)
	c.OK(`create b; head -c 60M /dev/urandom > /unum/home/src/later; unum service create reader -- sh -c 'wc -c < /unum/home/src/later >> /tmp/seen; exec sleep 999'
		create b; tree /unum > want; head -c 99K /dev/urandom > /unum/home/src/last; create b
		printf 12345678 | dd of=$(ls b/data/*/volume-1/*.part | tail -1) bs=1 seek=999 conv=notrunc`, "")
	c.Lab("down")

	c = harness.UpForBackups(t, c.Dir, 2)
	refuses(c, "restore b", "damaged in the backup: /unum/home/src/last\n.*is damaged.*nothing was restored.*--no-verify.*--backup")
	const again = "unum backup restore b --identity key --backup $(ls b/data | sed -n 2p)"
	for _, file := range []string{"unum-receive.unfinished/files/large", "later"} {
		c.OK(again+" & await '! kill -0 $! || test -e /unum/home/src/"+file+"'; kill -9 $!; wait $! || echo $?; unum service list --json", `137\n\[\]`)
	}
	c.OK(again+"; tree /unum | diff want -; unum volume snapshots | grep -c backup- || true; unum volume list | grep src", `restored the cluster.*\n0\n.*500`)
	harness.Until(t, "the service has seen its whole file", harness.HangLimit, func() bool {
		return strings.HasPrefix(c.Must("n1", "cat /tmp/seen; true")+c.Must("n2", "cat /tmp/seen; true"), fmt.Sprintln(60<<20))
	})
	refuses(c, again, "in use")
	refuses(c, "create b", "another cluster")
	c.OK("create b --adopt; create b", `\(full.*\(incremental`)
}

// customers starts buyers, numbered from first, and waits for their sales. leave stops them.
func customers(c harness.BackupLab, first int, confirmed map[int]string) (cr *harness.Crowd, sells, leave func()) {
	const buyers = 5
	c.Lab("connect")
	cr = &harness.Crowd{T: c.T, Nodes: c.LabNodes(), Confirmed: confirmed,
		Web: http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}}
	ctx, cancel := context.WithCancel(c.T.Context())
	var buying sync.WaitGroup
	c.T.Cleanup(buying.Wait)
	for i := range buyers {
		buying.Go(func() { cr.Buy(ctx, first+i) })
	}
	sells = func() {
		before := cr.Sold()
		harness.Until(c.T, "the shop sells", harness.HangLimit, func() bool { return cr.Sold() > before+2*buyers })
	}
	sells()
	return cr, sells, func() { cancel(); buying.Wait() }
}

// The ticket shop, a VM, a share and two users are backed up under load. One restore brings them back on a smaller cluster.
func TestClusterIsRestored(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	reg := harness.BuildImages(t, harness.TicketImages...)
	testenv.ParallelAfterSetup(t)
	c := harness.UpForBackups(t, t.TempDir(), 3, "--disk-size", "4G")
	example, _ := filepath.Abs("../../examples/tickets")
	c.OK(reg.Serve(c.Cluster)+`unum user add ana --uid 4001 --groups 4100; unum user add ben --uid 4002
		unum volume create tickets; cp -r `+example+`/. /unum/tickets
		head -c 24 /dev/urandom | base64 | unum secret set tickets-password; unum apply /unum/tickets/compose.yaml
		mkdir /unum/data; echo for-the-group > /unum/data/note; chgrp 4100 /unum/data/note; chmod 640 /unum/data/note
		unum share add data /unum/data --webdav; unum key create ana > ana.sh; unum key create ben > ben.sh`, "")
	guest := c.TinyGuest("box")
	cr, sells, leave := customers(c, 0, map[int]string{})
	c.OK("create b", "full")
	sells()
	mark := guest.AwaitWrites("n1")
	cr.Mu.Lock()
	sold := maps.Clone(cr.Confirmed)
	cr.Mu.Unlock()
	c.OK("create b", "incremental")
	sells()
	leave()
	c.Lab("down")

	c = harness.UpForBackups(t, c.Dir, 2, "--disk-size", "4G")
	c.OK("restore b", "restored the cluster")
	cr, _, leave = customers(c, 100, sold) // which fails if a seat is sold again
	leave()
	var stored map[string]int
	harness.Until(t, "the shop lists its sales", harness.HangLimit, func() bool {
		body, ok := cr.Ask(0, "GET", "/sales")
		return ok && json.Unmarshal(body, &stored) == nil
	})
	for seat, order := range sold {
		if stored[order] != seat {
			t.Fatalf("order %s was confirmed with seat %d, and is stored with %d", order, seat, stored[order])
		}
	}
	if now := (harness.VM{Cluster: c.Cluster, VMName: "box"}).AwaitWrites("n1"); now.Counter <= mark.Counter || now.Boot == mark.Boot {
		t.Errorf("the guest wrote %+v before the backup, and now %+v", mark, now)
	}
	c.OK(`unum share certificate > ca.pem; for user in ana ben; do . ./$user.sh
		curl -sS -w ' %{http_code}\n' --cacert ca.pem -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" https://`+fmt.Sprint(cr.Nodes[1].Addr)+`:7403/data/note
		done`, "for-the-group\n 200\n.* 403\n$")
}
