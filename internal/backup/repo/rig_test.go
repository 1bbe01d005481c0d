package repo

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"filippo.io/age"
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
)

// must returns a value that the setup of a test needs.
func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}

// volume is a volume's state machine, without Raft.
type volume struct {
	id         ids.Volume
	db         *pebble.DB
	machine    meta.Machine
	session    ids.Session
	index, seq uint64
}

func (v *volume) Key(parts ...[]byte) []byte { return append([]byte("G"), bytes.Join(parts, nil)...) }
func (v *volume) Group() ids.Group           { return v.id.Group() }
func (v *volume) snapshots() []meta.Snapshot { return must(meta.NewView(v.db, v).Snapshots()) }

func (v *volume) apply(c meta.Command) *meta.Results {
	c.Rules = meta.Rules
	v.index++
	b := v.db.NewIndexedBatch()
	defer func() { check(b.Commit(pebble.NoSync)) }()
	return v.machine.ApplyTo(b, v, v.index, wire.MustMarshal(c))
}

// rig is a cluster with the real sender, and a repository with small parts on a simulated disk.
type rig struct {
	*testing.T
	*Repository
	disk    *disk.Mem
	options CreateOptions
	keys    Identities
	notes   string
	raw     bool   // Create leaves backups of format 1
	sizes   [2]int // of parts and frames

	id       string
	volumes  map[string]*volume
	files    []string            // VOLUME/NAME
	captured map[string][]string // files by snapshot
	skipped  []uint32
	clock    int64
	sent     int
	blocks   map[ids.BlockName][]byte
	blockErr error // of every read of a block
	tamper   func(volume string, archive []byte) io.Reader
}

func newRig(t *testing.T) *rig {
	r := &rig{T: t, id: "one", volumes: map[string]*volume{}, captured: map[string][]string{},
		blocks: map[ids.BlockName][]byte{{1}: []byte("x")}, sizes: [2]int{4096, 1024}}
	r.insert(disk.NewMem())
	r.addVolume("root", 0)
	r.addVolume("private", 3)
	r.change()
	return r
}

func (r *rig) encrypted() *rig {
	key := must(age.GenerateHybridIdentity())
	r.keys, r.options.Recipients = append(r.keys, key), must(ParseRecipients([]string{key.Recipient().String()}))
	return r
}

// insert replaces the backup disk.
func (r *rig) insert(d *disk.Mem) { r.disk = d; r.use(d, "/repo") }

func (r *rig) use(d disk.FS, dir string) {
	r.Repository = New(dest.NewDir(d, dir), r)
	r.partSize, r.frameSize = int64(r.sizes[0]), r.sizes[1]
}

func (r *rig) addVolume(name string, id ids.Volume) {
	v := &volume{id: id, db: must(pebble.Open("", &pebble.Options{FS: vfs.NewMem(), Logger: quiet{pebble.DefaultLogger}, FormatMajorVersion: pebble.FormatNewest}))}
	r.Cleanup(func() { v.db.Close() })
	v.session = v.apply(meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session
	r.volumes[name] = v
	r.files = slices.DeleteFunc(r.files, func(f string) bool { return strings.HasPrefix(f, name+"/") })
}

// change adds a file to each volume.
func (r *rig) change() {
	r.clock++
	file := fmt.Sprint("private-file-", r.clock)
	for name, v := range r.volumes {
		v.seq++
		op := meta.Op{Kind: meta.OpCreate, Parent: v.id.Root(), Name: file, Mode: unix.S_IFREG | 0o644, Time: r.clock}
		v.apply(meta.Command{Session: v.session, Seq: v.seq, Acked: v.seq, Ops: []meta.Op{op}})
		r.files = append(r.files, name+"/"+file)
	}
	slices.Sort(r.files)
}

func (r *rig) Begin(string, uint64)             {}
func (r *rig) Advance(int)                      {}
func (r *rig) Notef(format string, args ...any) { r.notes += fmt.Sprintf(format+"\n", args...) }
func (r *rig) ID() string                       { return r.id }

func (r *rig) Capture(ctx context.Context, name string, secrets bool) (*Capture, error) {
	r.clock++
	for _, v := range r.volumes {
		if res := v.apply(meta.Command{Snapshot: &meta.TakeSnapshot{Name: name, Time: r.clock}}); res.Err != 0 {
			return nil, errs.E(errs.Class(res.Err), "", "", "%s", res.Why)
		}
	}
	r.captured[name] = slices.Clone(r.files)
	return &Capture{Mount: "/unum", Skipped: r.skipped, Paths: map[uint32]string{3: "private"}, Definitions: fmt.Append(nil, "private ", name, secrets),
		Snapshots: slices.DeleteFunc(must(r.Snapshots(ctx)), func(s Snapshot) bool { return s.Name != name })}, nil
}

func (r *rig) Snapshots(context.Context) (all []Snapshot, _ error) {
	for name, v := range r.volumes {
		for _, s := range v.snapshots() {
			all = append(all, Snapshot{Snapshot: archive.Snapshot{Name: s.Name, Time: s.Time}, Volume: name, Number: uint32(v.id)})
		}
	}
	return all, nil
}

func (r *rig) DeleteSnapshot(_ context.Context, volume, name string) error {
	for r.volumes[volume].apply(meta.Command{DropSnapshot: name}).More {
	}
	return nil
}

func (r *rig) Send(ctx context.Context, volume, snapshot, since string, omit func(string)) io.Reader {
	v, named := r.volumes[volume], map[string]*meta.Snapshot{}
	for _, s := range v.snapshots() {
		named[s.Name] = &s
	}
	var out bytes.Buffer
	source := archive.Source{Volume: v.id, Name: volume, Look: func(f func(meta.View) error) error { return f(meta.NewView(v.db, v)) }}
	source.Blocks, source.Omit = r, omit
	if err := archive.Send(ctx, &out, source, *named[snapshot], named[since]); err != nil {
		return io.MultiReader(&out, iotest.ErrReader(err))
	}
	if r.sent++; r.tamper != nil {
		return r.tamper(volume, out.Bytes())
	}
	return &out
}

func (r *rig) try() error {
	_, err := r.Create(r.Context(), r, r.options)
	return err
}

// backUp changes the cluster, backs it up, and checks that the backup has the present state.
func (r *rig) backUp() *Manifest {
	r.Helper()
	r.change()
	m, err := r.Create(r.Context(), r, r.options)
	if err != nil {
		r.Fatal(err)
	}
	if files, err := r.restore(m.ID); err != nil || !slices.Equal(files, r.files) {
		r.Fatalf("restored %v, want %v: %v", files, r.files, err)
	}
	return m
}

// interrupt makes a backup fail within the second volume, after one part.
func (r *rig) interrupt(class errs.Class) {
	r.Helper()
	r.change()
	r.tamper = func(volume string, archive []byte) io.Reader {
		if volume == "root" {
			return bytes.NewReader(archive)
		}
		return io.MultiReader(bytes.NewReader(archive[:5000]), iotest.ErrReader(class.Err()))
	}
	r.refused(r.try(), class, "")
	r.tamper = nil
}

func (r *rig) refused(err error, class errs.Class, text string) {
	r.Helper()
	if !errs.Has(err, class) || !strings.Contains(err.Error(), text) {
		r.Fatalf("got %v, want %q of class %v", err, text, class)
	}
}

// restore returns the files of a backup, as another tar reader sees them. A wrong result ends the test.
func (r *rig) restore(id string) (files []string, err error) {
	r.Helper()
	b, err := r.Open(r.Context(), id, r.keys)
	if err != nil {
		return nil, err
	}
	defer b.Close()
	definitions, err := b.ReadDefinitions(r.Context())
	if err != nil {
		return nil, err
	}
	for _, v := range b.Volumes {
		chain, err := io.ReadAll(b.ReadChain(r.Context(), v, 0))
		if err != nil {
			return nil, err
		}
		for rest, ours := bytes.NewReader(chain), archive.NewReader(bytes.NewReader(chain)); rest.Len() > 0; {
			if _, err := ours.Next(); err != nil {
				return nil, err
			} else if err := ours.Skip(); err != nil {
				return nil, err
			}
			in := tar.NewReader(rest)
			for h, err := in.Next(); err != io.EOF; h, err = in.Next() {
				if check(err); h.Typeflag == tar.TypeReg {
					files = append(files, v.Name+"/"+h.Name)
				}
			}
		}
	}
	slices.Sort(files)
	snapshot := b.Chains[0].last().Snapshot
	if !slices.Equal(files, r.captured[snapshot]) || string(definitions) != fmt.Sprint("private ", snapshot, b.Encrypted()) {
		r.Fatalf("backup %s has %v and %q, want %v", id, files, definitions, r.captured[snapshot])
	}
	return files, nil
}

// restorable checks that the given backups, and all that are listed, can be restored.
func (r *rig) restorable(ids ...string) {
	r.Helper()
	for _, id := range append(ids, must(r.backups(r.Context()))...) {
		if _, err := r.restore(id); err != nil {
			r.Fatalf("backup %s: %v", id, err)
		}
	}
}

// objects returns the sorted names of all objects below a directory.
func (r *rig) objects(dir string) (all []string) {
	for _, name := range slices.Sorted(maps.Keys(must(r.store.List(r.Context(), dir)))) {
		if strings.HasSuffix(name, "/") {
			all = append(all, r.objects(dir+name)...)
		} else {
			all = append(all, dir+name)
		}
	}
	return all
}

func (r *rig) object(name string) []byte    { return must(r.store.Get(r.Context(), name, maxPart)) }
func (r *rig) put(name string, data []byte) { check(r.store.Put(r.Context(), name, data)) }

// damages are the ways in which an object can decay.
var damages = map[string]func(r *rig, name string){
	"missing":   func(r *rig, name string) { check(r.store.Delete(r.Context(), name)) },
	"truncated": func(r *rig, name string) { r.put(name, r.object(name)[:20]) },
	"extended":  func(r *rig, name string) { r.put(name, append(r.object(name), 0)) },
	"altered": func(r *rig, name string) {
		b := r.object(name)
		b[len(b)/2] ^= 1
		r.put(name, b)
	},
}

// The shared codecs have channels, which must not be created inside a synctest bubble.
func init() {
	f := framing{frameSize: frameSize}
	f.decompress(f.compress([]byte{0}))
}
