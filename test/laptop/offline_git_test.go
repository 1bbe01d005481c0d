package laptop

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestOfflineGit commits and collects on both sides of a partition, and then follows the guide.
func TestOfflineGit(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	const git = `ci() { echo $1 > $1; git add $1; git commit -qm $1; }
		sound() { git gc -q --prune=now; git fsck --no-dangling 2>&1; echo $(git for-each-ref --format='%(subject)' refs/heads; git status -s); }; `
	c, laptop := harness.UpWithClient(t, 1)
	c.OfflineVolume("work", git+`echo 0 | tee a b source; git init -q -b main one; (cd one; ci 0); git clone -q one two; git clone -q --bare one bare`, laptop)
	c.GoOffline(laptop, "work")
	c.RunAsAna(laptop, "work", git+`echo L | tee a b source; git clone -q one three; cd one; ci L; git push -q ../bare main:l; git gc -q; cd ../two; ci L`)
	c.RunAsAna("n1", "work", git+`echo C | tee a b result; cd one; ci C; git push -q ../bare main:c; git -C ../bare gc -q; git gc -q; cd ../two; ci C; git gc -q`)
	c.Lab("heal")
	c.AwaitOffline(laptop, "work", "connected")
	if list := conflicts(c, laptop); len(list) != 4 {
		t.Errorf("conflicts: %v", list)
	}
	anaSees(c, "n1", "work", git+"test source -nt result; git -C bare show c:C l:L; cd one; sound; cd ../three; sound", "C\nL\nC L ?? L\n0")
	c.Prints(laptop, "cd /unum/work; UNUM conflicts resolve a one --merge 2>/dev/null | grep -c 'Not resolved'", "2")
	c.RunAsAna(laptop, "work/two", "git stash -qu; git merge -q -m M $(git branch --list 'main.conflict-*')")
	c.Must(laptop, "cd /unum/work && UNUM conflicts resolve a one --mine && UNUM conflicts resolve . --theirs && UNUM offline sync")
	anaSees(c, "n1", "work", git+"cat a b; cd one; sound; cd ../two; sound", "L\nC\nL C ?? C\nM L")
	c.Prints(laptop, "UNUM conflicts --json", "[]")
}
