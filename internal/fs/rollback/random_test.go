package rollback

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path"
	"regexp"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

var seeds = flag.Int("seeds", 40, "how many runs TestWhatAJobDoesIsPutBack has")

// act does something below a directory, as the kernel would ask for it. Much of it is refused.
func (p *process) act(r *rand.Rand, top string) {
	type found struct {
		place
		meta.Attr
	}
	ctx, who := p.w.ctx, p.Request
	dirs, all := []ids.Inode{p.ino(top)}, []found(nil)
	p.walk(top, dirs[0], func(where string, dir ids.Inode, a meta.Attr) {
		if all = append(all, found{place{dir, path.Base(where)}, a}); isDir(&a) {
			dirs = append(dirs, a.Ino)
		}
	})
	to := place{dirs[r.IntN(len(dirs))], string(rune('a' + r.IntN(4)))}
	data := make([]byte, r.IntN(5*chunk))
	for i := range data {
		data[i] = byte(r.Uint32())
	}
	forget := func(e vfs.Entry, err error) {
		if err == nil {
			p.Forget(e.Attr.Ino, 1)
		}
	}
	var x found
	what := r.IntN(4)
	if len(all) > 0 {
		x, what = all[r.IntN(len(all))], r.IntN(20)
	}
	off := r.Uint64N(x.Size + 2*chunk)
	switch file := isFile(&x.Attr); {
	case what < 2:
		if e, o, err := p.Create(ctx, who, to.Dir, to.Name, 0o640, syscall.O_WRONLY|syscall.O_EXCL); err == nil {
			p.w.ok(p.write(e.Attr.Ino, 0, 0, data))
			p.Release(e.Attr.Ino, o.Handle, 0, false)
			p.Forget(e.Attr.Ino, 1)
		}
	case what == 2:
		forget(p.Mkdir(ctx, who, to.Dir, to.Name, 0o750))
	case what == 3 && off%2 == 0:
		forget(p.Symlink(ctx, who, to.Dir, to.Name, fmt.Sprint("to", off)))
	case what == 3:
		e, o, err := p.Tmpfile(ctx, who, to.Dir, 0o600, syscall.O_RDWR)
		p.w.ok(err)
		p.w.ok(p.write(e.Attr.Ino, 0, 0, data))
		forget(p.Link(ctx, who, e.Attr.Ino, to.Dir, to.Name))
		p.Release(e.Attr.Ino, o.Handle, 0, false)
		p.Forget(e.Attr.Ino, 1)
	case what == 4 && !isDir(&x.Attr):
		forget(p.Link(ctx, who, x.Ino, to.Dir, to.Name))
	case what < 7 && isDir(&x.Attr):
		p.Rmdir(ctx, who, x.Dir, x.Name)
	case what < 7:
		p.w.ok(p.Unlink(ctx, who, x.Dir, x.Name))
	case what < 11:
		p.Rename(ctx, who, x.Dir, x.Name, to.Dir, to.Name, []uint32{0, 0, 0, meta.RenameNoReplace, meta.RenameExchange, meta.RenameWhiteout}[r.IntN(6)])
	case what == 11:
		_, err := p.SetAttr(ctx, who, x.Ino, 0, vfs.SetAttr{Mask: meta.SetUid | meta.SetMtime, Uid: r.Uint32N(3), Mtime: int64(off)})
		p.w.ok(err)
	case what == 12 && off%3 == 0:
		p.RemoveXattr(ctx, who, x.Ino, "user."+to.Name)
	case what == 12:
		p.w.ok(p.SetXattr(ctx, who, x.Ino, "user."+to.Name, data[:len(data)%9], 0))
	case what == 13 && (file || isDir(&x.Attr)):
		_, err := p.SetAttr(ctx, who, x.Ino, 0, vfs.SetAttr{Mask: meta.SetMode, Mode: r.Uint32N(0o10000)})
		p.w.ok(err)
	case what == 14 && file:
		_, err := p.SetAttr(ctx, who, x.Ino, 0, vfs.SetAttr{Mask: meta.SetSize, Size: off})
		p.w.ok(err)
	case what == 15 && file:
		p.w.ok(p.Fallocate(ctx, who, x.Ino, 0, off, uint64(len(data))+1, []uint32{0, 3, 16}[r.IntN(3)]))
	case file:
		p.w.ok(p.write(x.Ino, []uint32{0, 0, syscall.O_APPEND, syscall.O_TRUNC}[r.IntN(4)], off, data))
	}
}

// A job does anything, with up to three logs in either volume, and now and then its node forgets what it has noted. One of
// the logs is put back, cut off at any change and taken up by either node, until it is through.
func TestWhatAJobDoesIsPutBack(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	p := w.a.process()
	errCut := errors.New("cut off")
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			defer func(outer *testing.T) { w.T = outer }(w.T)
			w.T = t
			r, homes := rand.New(rand.NewPCG(seed, 0)), []string{"/", "/", "/v"}
			top := path.Join(homes[r.IntN(3)], fmt.Sprint("top", seed))
			w.a.mkdir(top)
			p.Unfollow(ids.Job(p.Pid))
			for range 60 {
				p.act(r, top)
			}
			var logs []ids.Inode
			var pictures []string
			for range 1 + r.IntN(3) {
				log := p.follow(homes[r.IntN(3)])
				w.ok(p.Relate(w.ctx, log, logs))
				logs, pictures = append(logs, log), append(pictures, w.a.picture(top, nil))
				for range r.IntN(40) {
					if p.act(r, top); r.IntN(10) == 0 {
						p.Lost()
					}
				}
			}
			p.Unfollow(ids.Job(p.Pid))
			later := map[string]string{}
			w.a.walk(top, w.a.ino(top), func(where string, _ ids.Inode, a meta.Attr) {
				if isFile(&a) {
					later[where] = w.a.content(a.Ino)
				}
			})

			i := r.IntN(len(logs))
			var back Back
			for err := errCut; err != nil; {
				n, left := []*node{w.a, w.b}[r.IntN(2)], r.IntN(12)
				if seed%3 == 0 {
					left = -1
				}
				n.step = func() error {
					if left--; left == -1 {
						return errCut
					}
					return nil
				}
				if back, err = n.PutBack(w.ctx, logs[i], "a test", nil); !errors.Is(err, errCut) {
					w.ok(err)
				}
			}
			w.same(w.b.picture(top, back.Anew), pictures[i])
			for _, home := range homes {
				if a, err := w.b.at(w.ctx, (&plan{history: &history{log: logs[i]}}).stageAt(w.b.ino(home).Volume())); a.Ino != 0 || err != nil {
					t.Errorf("the stage is left in %s: %v", home, err)
				}
			}

			// What is in no file any more is set aside, by the path that it had.
			var kept []string
			w.b.walk(top, w.b.ino(top), func(_ string, _ ids.Inode, a meta.Attr) {
				if isFile(&a) {
					kept = append(kept, w.b.content(a.Ino))
				}
			})
			for _, n := range []*node{w.a, w.b} {
				for _, rest := range n.lost.List() {
					for where, content := range n.setAside([]uint64{rest.ID}) {
						linked := regexp.MustCompile("/" + path.Base(where) + ` \d+ 10.* links [^1]`).MatchString(pictures[i]) // then any of its names of before will do
						if is, there := later[where]; !linked && (!there || is != content) {
							t.Errorf("%s is set aside with other content", where)
						}
						kept = append(kept, content)
					}
					w.ok(n.lost.Drop(rest.ID))
				}
			}
			for where, content := range later {
				if !slices.Contains(kept, content) {
					t.Errorf("the later content of %s is gone", where)
				}
			}
			for _, log := range slices.Delete(logs, i, i+1) {
				if _, err := w.a.PutBack(w.ctx, log, "a test", nil); err != Doubt("the job was put back to another of its checkpoints") {
					t.Errorf("another log: %v", err)
				}
			}
		})
	}
}
