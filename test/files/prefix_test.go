package files

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func init() {
	harness.Workers["sequence"] = sequenceWorker
	harness.Workers["state"] = stateWorker
}

// step is one operation of a sequence.
type step struct {
	verb string // create, write, cut, mode, rename, remove, sync
	name string
	to   string
	off  int64 // or size, or mode
	data []byte
}

// sequence is a model of a directory and the operations on it, which follow from a
// seed alone.
type sequence struct {
	rng   *rand.Rand
	files map[string]*modelFile
}

type modelFile struct {
	data []byte
	mode uint32
}

func newSequence(seed uint64) *sequence {
	return &sequence{rng: rand.New(rand.NewPCG(seed, 1)), files: map[string]*modelFile{}}
}

// next does the next operation in the model and returns it.
func (s *sequence) next() step {
	r := s.rng
	st := step{name: fmt.Sprintf("f%d", r.IntN(5))}
	f := s.files[st.name]
	if f == nil {
		st.verb = "create"
		s.files[st.name] = &modelFile{mode: 0o644}
		return st
	}
	switch n := r.IntN(100); {
	case n < 75: // in place, or at the end, or beyond
		st.verb = "write"
		st.off = int64(r.IntN(len(f.data) + 1))
		if n < 30 {
			st.off = int64(len(f.data))
		} else if n < 33 {
			st.off += 5000
		}
		size := 1 + r.IntN(300)
		if r.IntN(10) == 0 {
			size = 20_000 + r.IntN(30_000) // goes as a block
		}
		st.data = make([]byte, size)
		for i := range st.data {
			st.data[i] = byte(1 + r.IntN(255))
		}
		if end := int(st.off) + size; end > len(f.data) {
			f.data = append(f.data, make([]byte, end-len(f.data))...)
		}
		copy(f.data[st.off:], st.data)
	case n < 85 || len(f.data) > 200_000:
		st.verb = "cut"
		st.off = int64(r.IntN(len(f.data) + 1000))
		f.data = append(f.data[:min(len(f.data), int(st.off))], make([]byte, max(0, int(st.off)-len(f.data)))...)
	case n < 90:
		st.verb = "mode"
		st.off = int64([]int{0o600, 0o640, 0o644, 0o755}[r.IntN(4)])
		f.mode = uint32(st.off)
	case n < 93:
		st.verb = "rename" // perhaps over another
		st.to = fmt.Sprintf("f%d", r.IntN(5))
		if st.to != st.name {
			s.files[st.to] = f
			delete(s.files, st.name)
		}
	case n < 94:
		st.verb = "remove"
		delete(s.files, st.name)
	default:
		st.verb = "sync"
	}
	return st
}

// seen is what shows of a file.
type seen struct {
	Mode uint32
	Size int
	Sum  string
}

func see(data []byte, mode uint32) seen {
	return seen{mode, len(data), fmt.Sprintf("%x", sha256.Sum256(data))}
}

func (s *sequence) state() map[string]seen {
	out := map[string]seen{}
	for n, f := range s.files {
		out[n] = see(f.data, f.mode)
	}
	return out
}

// sequenceWorker does the operations of a seed (args[1]) in the directory args[0],
// and prints the number of each when it has returned, with a + after a sync, until
// it dies.
func sequenceWorker(args []string) int {
	seed, err := strconv.ParseUint(args[1], 10, 64)
	if err != nil {
		return 2
	}
	s, open := newSequence(seed), map[string]*os.File{}
	written := "" // by the previous operation
	for k := 1; ; k++ {
		st := s.next()
		path, ack := filepath.Join(args[0], st.name), ""
		f := open[st.name]
		switch st.verb {
		case "create":
			f, err = os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
			open[st.name] = f
		case "write":
			_, err = f.WriteAt(st.data, st.off)
		case "cut":
			err = f.Truncate(st.off)
		case "mode":
			err = f.Chmod(os.FileMode(st.off))
		case "rename":
			if err = os.Rename(path, filepath.Join(args[0], st.to)); st.to != st.name {
				if was := open[st.to]; was != nil {
					err = errors.Join(err, was.Close())
				}
				open[st.to] = f
				delete(open, st.name)
			}
		case "remove":
			err = errors.Join(os.Remove(path), f.Close())
			delete(open, st.name)
		case "sync":
			err, ack = f.Sync(), "+"
			if written != st.name { // the file may be durable already, and its sync then covers no other
				dir, openErr := os.Open(args[0])
				err = errors.Join(err, openErr, dir.Sync(), dir.Close())
			}
		}
		if written = ""; st.verb == "write" && len(st.data) > 0 {
			written = st.name
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, k, st.verb, err)
			return 1
		}
		fmt.Printf("%d%s\n", k, ack)
	}
}

// stateWorker prints what is in directories.
func stateWorker(dirs []string) int {
	out := map[string]map[string]seen{}
	for _, d := range dirs {
		out[d] = map[string]seen{}
		es, err := os.ReadDir(d)
		for _, e := range es {
			var b []byte
			var st os.FileInfo
			if b, err = os.ReadFile(filepath.Join(d, e.Name())); err == nil {
				st, err = e.Info()
			}
			if err != nil {
				break
			}
			out[d][e.Name()] = see(b, uint32(st.Mode().Perm()))
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
	}
	if err := json.NewEncoder(os.Stdout).Encode(out); err != nil {
		return 1
	}
	return 0
}

// doer is a sequence that a node does until it dies.
type doer struct {
	dir  string
	seed uint64
	cmd  *exec.Cmd
	over chan struct{}

	mu          sync.Mutex
	done, acked int // operations that returned; the last sync among them
	errOut      bytes.Buffer
}

func startSequence(c *harness.Cluster, t *testing.T, node, dir string, seed uint64) *doer {
	t.Helper()
	d := &doer{dir: dir, seed: seed, cmd: c.Worker(node, "sequence", dir, strconv.FormatUint(seed, 10)), over: make(chan struct{})}
	d.cmd.Stderr = &d.errOut
	out, err := d.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := d.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(d.over)
		for s := bufio.NewScanner(out); s.Scan(); {
			num, synced := s.Text(), false
			if num[len(num)-1] == '+' {
				num, synced = num[:len(num)-1], true
			}
			k, err := strconv.Atoi(num)
			d.mu.Lock()
			if err == nil && k == d.done+1 { // else cut off with its writer
				d.done = k
				if synced {
					d.acked = k
				}
			}
			d.mu.Unlock()
		}
	}()
	return d
}

func (d *doer) progress() (done, acked int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.done, d.acked
}

// prefix says after how many of its operations the directory was as it is found
// now: at least those that a sync has acknowledged, and no more than were begun.
func (d *doer) prefix(found map[string]seen) (int, error) {
	done, acked := d.progress()
	s := newSequence(d.seed)
	near := ""
	for k := 0; k <= done+1; k++ {
		if k > 0 {
			s.next()
		}
		if k < acked {
			continue
		}
		state := s.state()
		if maps.Equal(state, found) {
			return k, nil
		}
		for _, n := range slices.Sorted(maps.Keys(state)) { // for people: when each file was so last
			if state[n] == found[n] {
				near += fmt.Sprintf(" %s:%d", n, k)
			}
		}
	}
	return 0, fmt.Errorf("%s is as it was at no moment from operation %d, which a sync acknowledged, to %d: %v; files as they were after operations%s",
		d.dir, acked, done+1, found, near[max(0, len(near)-2000):])
}

// The model tells a prefix from what is none: a file older than another.
func TestPrefixIsJudged(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	const n = 400
	d := &doer{seed: 5, done: n, acked: n / 2}
	s := newSequence(5)
	var states []map[string]seen
	for range n + 1 {
		states = append(states, s.state())
		s.next()
	}
	if k, err := d.prefix(states[n/2+50]); err != nil || !maps.Equal(states[k], states[n/2+50]) {
		t.Errorf("%d %v", k, err)
	}
	if _, err := d.prefix(states[n/4]); err == nil {
		t.Error("what was acknowledged is missing, and nobody says so")
	}
	mixed := maps.Clone(states[n])
	for name, f := range states[n/2+50] {
		if mixed[name] != f {
			mixed[name] = f // an old file among new ones
			break
		}
	}
	if _, err := d.prefix(mixed); err == nil {
		t.Error("files of different moments pass for one")
	}
}
