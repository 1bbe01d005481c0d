package backup

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// A backup is browsed, a file returns with its directories, and the reference's commands need no Unum.
func TestBrowsingABackup(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	testenv.Program(t, "zstd")
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 1)
	fill(c)
	c.OK(`chmod 750 /unum/home/ana; seq 3000000 > /unum/text; cp /unum/text .; unum backup create plain; create b; create b
		echo final >> /unum/home/ana/thesis; create b; mv /unum/home/ana ana; create b; files() { unum backup ls b --identity key "$@"; }
		files /unum/home/ana/thesis; files /unum/home; files /unum/home/src/link --json`,
		`NAME\n\S+ +file +0644 +4001:4100 +6 B [^\n]*thesis\n\S+ +file [^\n]* 12 B [^\n]*thesis\nBACKUP[^\n]*\n\S+ +directory[^\n]* src\n\[\s*{[^}]*"size": 41943040[^}]*}\s*\]`)
	c.OK("unum backup ls b --identity key --backup $(ls b/data | head -1)", ` home\n.* text\n$`)
	c.OK("unum backup ls b --json > ls; unum backup list b --json | cmp - ls; unum backup ls b", "complete")
	refuses(c, "unum backup ls b /unum/none --identity key", "no backup has")
	refuses(c, "unum backup ls b /unum", "add --identity")

	const third = "restore b --backup $(ls b/data | sed -n 3p) "
	refuses(c, third+"--path /unum/home/ana/none", "no such file")
	c.OK("test ! -e /unum/home/ana; "+third+"--path /unum/home/ana/thesis; cat /unum/home/ana/thesis; stat -c '%u %a' /unum/home/ana", "draft\nfinal\n4001 750\n$")
	c.OK(third+"--path /unum/home/ana/thesis --to new/deep/; cat new/deep/thesis", "final\n$")

	page, err := os.ReadFile("../../docs/reference/backup.md")
	commands := regexp.MustCompile(`(?m)^    cd /mnt/backup/unum/data/\w+\n((    .*\n)+)`).FindSubmatch(page)
	if commands == nil {
		t.Fatalf("the reference has no commands for standard tools: %v", err)
	}
	encrypted := strings.NewReplacer("~/backup.key", c.Dir+"/key", "~/", c.Dir+"/").Replace(string(commands[1]))
	plain := strings.ReplaceAll(encrypted, "age -d -i "+c.Dir+"/key", "cat")
	for dest, script := range map[string]string{"b": encrypted, "plain": plain} {
		c.OK("(cd "+dest+"/data/$(ls "+dest+"/data | sed -n 1p)\n"+script+"); cmp out/text text; cat out/home/ana/thesis; rm -r out", `"name": "src".*draft\n$`)
	}

	c.OK(`rm b/backups/$(ls b/data | sed -n 2p).json; unum backup list b; unum backup ls b --identity key /unum/text`,
		"its manifest is missing.*complete\n.*its manifest is missing.* text\n$")
}

// From a damaged backup, a path, a volume and the cluster return with all intact files, and never with an older version.
func TestDamagedBackupIsSalvaged(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.UpForBackups(t, t.TempDir(), 1)
	const rot = "rot() { printf ROT | dd of=$1 bs=1 seek=500000 conv=notrunc status=none; }\n"
	c.OK(rot+`unum user add ana --uid 4001; mkdir /unum/home; unum volume create src --at /unum/home/src; unum volume set src --quota 500M
		for f in /unum/a /unum/b /unum/home/src/x /unum/home/src/y; do head -c 1M /dev/urandom > $f; done; create b
		head -c 1M /dev/urandom > /unum/home/src/x; echo today > /unum/home/src/z; create b
		rm /unum/a /unum/home/src/x; tree /unum > want; tree /unum/home/src > want-src; cp -a b unnamed
		rot $(ls b/data/*/volume-0/*.part | head -1); rot $(ls b/data/*/volume-1/*.part | tail -1)`, "")
	const both = "damaged in the backup: /unum/a\n.*damaged in the backup: /unum/home/src/x\n.*restored .*is damaged.*lost or incomplete: 2"
	refuses(c, "restore b --path /unum --to all", both)
	refuses(c, "restore b --path /unum/home/src/x --to x", "damaged in the backup: /unum/home/src/x\n.*is damaged")
	refuses(c, "restore b --volume src --as copy", "damaged in the backup: /unum/home/src/x\n.*restored volume copy")
	// A backup has the real attributes of /unum, which the mount shows otherwise.
	c.OK(`test ! -e x; sed '1s/705 0 2099999998/755 0 0/' want > want-stored; tree all | diff want-stored -; tree /unum/copy | diff want-src -; restore b --path /unum/b --to intact
		unum volume snapshots copy | grep -c 'backup-\|unum-receive' || true; unum volume list | grep copy`, `\n0\n.*500`)

	// Without the table of contents, only the mount points are lost.
	refuses(c, "rm -r unnamed/data/*/contents; restore unnamed --path /unum/b --to none", "--volume")
	c.OK("restore unnamed --volume src --as whole; ls /unum/whole", "x\ny\nz\n$")

	c.Lab("down")
	c = harness.UpForBackups(t, c.Dir, 1)
	refuses(c, "unum backup verify b || true; last=$(ls b/data | tail -1); rm b/backups/$last.json b/data/$last/definitions/*.part; restore b", both)
	c.OK("tree /unum | diff want -; unum user list", "ana")
}
