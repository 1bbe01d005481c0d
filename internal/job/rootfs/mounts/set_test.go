package mounts

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
)

// rig is a directory with user 4711's image, store and home. The user's containers have the IDs from 90001 on.
type rig struct {
	*testing.T
	dir     string
	forRoot bool   // root owns the service, which runs as that user
	service string // the name of a service that runs as root
	node    ids.Node
	running func() // is called before the job ends
}

const listing = `list() (cd $1; find . -printf '%P %y %m %U %G %l\n' -type f -printf '%P %T@\n' -exec cksum {} + | sort); `

func newRig(t *testing.T) rig {
	testenv.Root(t, "mounts")
	t.Setenv("TMPDIR", "/dev/shm") // filling syncs the whole file system
	r := rig{T: t, dir: t.TempDir()}
	r.sh(`chmod 755 . ..; mkdir -p image/data/sub image/empty image/etc image/dev store home other; ln -s /data image/link; echo image > image/etc/conf
		cd image/data; for i in $(seq 40); do echo $i > f$i; done; echo deep > sub/f; ln -s /nowhere l; mkfifo p; cd ../..
		chown -hR 4711:4711 image store home; chown -hR 90033:90034 image/data image/empty; chmod 2750 image/data; chmod 500 image/data/sub
		echo private > other/f; chown -R 4712 other; chmod 700 other store`)
	return r
}

func (r rig) sh(script string) {
	r.Helper()
	cmd := exec.Command("sh", "-exc", "umask 022; "+listing+script)
	cmd.Dir = r.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		r.Errorf("%v: %s", err, out)
	}
}

// start mounts in the image, in a namespace of its own, and runs a script there. @ stands for the rig's directory.
func (r rig) start(script string, texts ...string) error {
	s := &Set{List: parsed(r.T, texts...), Store: r.dir + "/store", Owner: idmap.IDs{UID: 4711, GID: 4711}, Subordinate: attrs.Range{First: 90001, Count: 999}}
	if r.forRoot {
		s = &Set{List: s.List, Store: s.Store, RunsAs: s.Owner}
	} else if r.service != "" {
		s = &Set{List: s.List, Store: s.Store, Service: r.service}
	}
	s.Service, s.Node = r.service, r.node
	defer func() {
		for _, fd := range s.locks {
			unix.Close(fd)
		}
	}()
	for i, m := range s.List {
		s.List[i].Source = strings.Replace(m.Source, "@", r.dir, 1)
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with its namespace
		done <- func() error {
			if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
				return err
			}
			image, err := os.Open(filepath.Join(r.dir, "image"))
			if err := errors.Join(err, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")); err != nil {
				return err
			}
			defer image.Close()
			if err = s.Attach(int(image.Fd()), int(image.Fd())); err == nil {
				r.sh(script)
			}
			return err
		}()
	}()
	err := <-done
	if err == nil && r.running != nil {
		r.running()
	}
	return err
}

func (r rig) starts(script string, texts ...string) {
	r.Helper()
	if err := r.start(script, texts...); err != nil {
		r.Errorf("%q: %v", texts, err)
	}
}

func TestFill(t *testing.T) {
	const complete = "list image/data | diff want -"
	for name, before := range map[string]string{
		"new":         "",
		"empty":       "install -d -o 4711 store/v",
		"interrupted": "install -d -o 4711 store/" + WorkPrefix("v") + "X store/" + WorkPrefix("v") + "X/half",
		"half moved":  "cp -a image/data store/v; install -d -o 4711 store/.filled-v; mv store/v/f1* store/.filled-v",
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.sh("list image/data > want; " + before)
			var replicas sync.WaitGroup
			for range 4 {
				replicas.Go(func() { r.starts(complete, "v:/link") })
			}
			replicas.Wait()
			r.sh("list store/v | diff want -; test -z $(ls -A store | grep unum-fill); rm store/v/f1; echo new > store/v/f2; list store/v > want")
			r.starts(complete, "v:/data")
		})
	}
}

func TestKindsOfMounts(t *testing.T) {
	r := newRig(t)
	r.sh("echo mine > home/conf; ln -s conf home/current; chmod u+s image/data/f1")
	r.starts("test $(stat -c %u store/e) = 90033; test -z $(ls image/data)", "e:/empty", "n:/data:nocopy")
	r.starts("grep deep home/a/b/sub/f; test ! -u home/a/b/f1; test $(stat -c %u home/a) = 4711", "@/home/a/b:/data")
	r.starts("grep mine image/etc/conf; ! touch image/etc/conf", "@/home/current:/etc/conf:ro")
	r.starts("grep mine image/new/dir/conf; test $(stat -c %u store/outer/dir) = 4711", "@/home/conf:/new/dir/conf", "outer:/new")
	r.starts(`test "$(stat -c '%a %u' image/t)" = '750 90005'; ! head -c 2M /dev/zero > image/t/f`, "type=tmpfs,target=/t,size=1M,mode=750,uid=5")
	r.starts("test ! -e image/zone", "/usr/share/zoneinfo/none:/zone")
}

func TestOwnersOfNewFiles(t *testing.T) {
	r := newRig(t)
	r.sh("chgrp 42 image/data/sub")
	r.starts("ls store/v/f1 store/v/part; test $(stat -c %g store/v/sub) = 4711", "v:/a:subpath=part,create", "v:/data")
	r.starts("ls store/v/inner/sub/f", "v:/data:subpath=inner,create") // only an account of the container can enter v
	r.sh("chown 0 store")
	r.forRoot = true
	r.starts("test $(find store/a store/b -printf '%U:%G\\n' | sort -u) = 4711:4711", "a:/data", "b:/new")
}

func TestAnAccountKeepsItsFilesUnderOtherNumbers(t *testing.T) {
	const otherNode = "chown -hR --from 90033 777 store; chown -hR --from :90034 :778 store; chmod 4755 store/v/f1; "
	r := newRig(t)
	r.service = "db"
	r.sh("chown 0 store; chown 777 other/f")
	r.starts("chmod 4755 store/v/f1; chown 5:6 store/v/f2; ln -s $PWD/other store/v/out; list store/v > want", "v:/data")
	r.sh(otherNode)
	r.starts("test $(stat -c %u store/v) = 777", "v:/data:ro")
	r.sh("cd store; m=.owners-v/db,90033,90034; ln -s / $m,unfinished; ln -s / $m,interrupted; chown -h 888:889 $m,interrupted v/f3")
	r.starts("list store/v | diff want -; test $(stat -c %u other/f) = 777; test $(find store/.owners-v -type l | wc -l) = 1", "v:/data")

	r.service = "sidecar" // it must not take the files from db
	r.starts(otherNode, "v:/data:subpath=sub")
	r.starts("test $(stat -c %u store/v/sub) = 777", "v:/data:subpath=sub")
}

func TestAStartTakesNoFilesFromARunningReplica(t *testing.T) {
	const whole, part = "v:/data", "v:/data:subpath=sub"
	for name, c := range map[string]struct {
		service, mounted, wanted string
		node                     ids.Node
		asUser, refused          bool
	}{
		"replica":               {"db", whole, whole, 1, false, true},
		"writer":                {"other", whole, whole, 3, false, true},
		"reader of a part":      {"other", part + ",ro", whole, 3, false, true},
		"reader of the whole":   {"other", whole + ":ro", part, 1, false, true},
		"another part":          {"other", "v:/data:subpath=new,create", part, 1, false, false},
		"same node":             {"other", whole + ":ro", whole, 2, false, false},
		"user on the same node": {"other", whole + ":ro", whole, 2, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			const repaired = "test $(stat -c %u store/v/sub/f) = 90033"
			db := newRig(t)
			db.service, db.node = "db", 2
			db.sh("chown 0 store; cp -a image/data store/v")
			first := db
			first.service, first.node, first.forRoot = c.service, c.node, c.asUser
			first.running = func() {
				db.starts("chown -hR --from 90033 777 store; list store > want", c.wanted) // equal numbers are no obstacle
				if !c.refused {
					db.starts(repaired, c.wanted)
					return
				}
				if err := db.start("", c.wanted); !errors.Is(err, errInUse) {
					t.Errorf("beside a running replica: %v", err)
				}
				db.sh("list store | diff want -")
			}
			first.starts("", c.mounted)
			if db.starts("", c.wanted); name != "writer" {
				db.sh(repaired)
			}
		})
	}
}

func TestTwoAccountsAreNotMerged(t *testing.T) {
	r := newRig(t)
	r.service = "db"
	r.sh("chown 0 store")
	r.starts("chown -hR --from 90033 777 store; chown 90033 store/v/f2; list store/v > want", "v:/data")
	for range 2 {
		if err := r.start("true", "v:/data"); err == nil || !strings.Contains(err.Error(), "store/v/f2") {
			t.Errorf("with swapped numbers: %v", err)
		}
	}
	r.sh("list store/v | diff want -")
}

func TestRefusedMounts(t *testing.T) {
	r := newRig(t)
	r.sh(`ln -s ../other/f home/mine; ln -s . home/theirs; chown -h 4712 home/theirs; ln -s loop home/loop; ln -s dev image/devices
		mkdir store/v; ln -s ../../home store/v/out; ln other/f image/data/foreign`)
	for text, want := range map[string]string{
		"@/other:/x": "permission denied", "@/other/f:/x": "permission denied", "@/home/mine:/x": "permission denied", "@/new:/x": "permission denied",
		"@/home/theirs:/x": "another user's symbolic link", "v:/x:subpath=out": "leaves its directory", "@/home/loop:/x": "too many levels",
		"type=bind,src=@/home/none,dst=/x": "no such file", "@/home/typo:/etc/conf": "no such file", "v:/etc/conf": "is a directory",
		"w:/data": "belongs to another user", "v:/devices/x": "/dev is reserved", "v:/etc": "/etc is reserved",
	} {
		if err := r.start("", text); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v; want %q", text, err, want)
		}
	}
	r.sh("test $(ls -A store) = v; test ! -e home/typo")
}
