package files

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func init() {
	harness.Workers["write"] = writeWorker
	harness.Workers["audit"] = auditWorker
}

// shapes are the ways in which the writers write; each is a file of its own per
// node: a journal that grows, a file replaced by rename, a file overwritten in
// place, and an image.
var shapes = []string{"journal", "replaced", "overwritten", "image"}

// largeShape is a file of several blocks that is replaced by rename. One node writes it, just before the power goes.
const largeShape = "large"

func shapeOf(file string) string { return filepath.Base(filepath.Dir(file)) }

// content is what generation n of a file holds: its number and bytes that
// follow from both. Journals hold one generation after the other.
func content(file string, n uint64) []byte {
	seed := sha256.Sum256(fmt.Append(nil, file, n))
	rng := rand.New(rand.NewChaCha8(seed))
	size := 16 + rng.IntN(2000)
	if rng.IntN(8) == 0 {
		size = 40<<10 + rng.IntN(560<<10) // on both sides of what fits a log entry
	}
	switch shapeOf(file) {
	case "overwritten":
		size = 4096 // in place: never longer than its successor
	case largeShape:
		size = 5<<20 + rng.IntN(4<<20) // more than an fsync of another file waits for
	}
	b := make([]byte, size)
	binary.LittleEndian.PutUint64(b, n)
	binary.LittleEndian.PutUint64(b[8:], uint64(size))
	for i := 16; i < size; i += 8 {
		var w [8]byte
		binary.LittleEndian.PutUint64(w[:], rng.Uint64())
		copy(b[i:], w[:])
	}
	return b
}

// put writes generation n of the file and returns when fsync has acknowledged it.
func put(shape, file string, n uint64) (err error) {
	name, flags := file, os.O_CREATE|os.O_WRONLY
	switch shape {
	case "journal":
		flags |= os.O_APPEND
	case "replaced", largeShape:
		name, flags = file+".new", flags|os.O_TRUNC
	}
	f, err := os.OpenFile(name, flags, 0o644)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if shape == "image" {
		err = overwriteImage(f, file, n)
	} else {
		_, err = f.Write(content(file, n))
	}
	if err != nil {
		return err
	}
	if err := syncSomehow(f, n); err != nil {
		return err
	}
	if name == file {
		return nil
	}
	if err := os.Rename(name, file); err != nil {
		return err
	}
	// The new name is pending, like content, if this node has the directory to itself at the moment.
	dir, err := os.Open(filepath.Dir(file))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// syncSomehow syncs a file in one of the ways in which an fsync may find nothing left to do itself.
func syncSomehow(f *os.File, n uint64) error {
	switch n % 4 {
	case 0: // another writer's commit may have the data, and be on its way
		time.Sleep(time.Duration(n/4%20) * 100 * time.Microsecond)
	case 1: // the handle has written nothing
		other, err := os.Open(f.Name())
		if err != nil {
			return err
		}
		return errors.Join(other.Sync(), other.Close())
	case 2: // the second finds the file unchanged
		return errors.Join(f.Sync(), f.Sync())
	}
	return f.Sync()
}

// found is a file as an audit finds it.
type found struct {
	File string
	Last uint64 // last generation in it, 0: none
	Torn int    // bytes beyond it
	Bad  string // what should never be
}

// writeWorker writes generation after generation from those in the audit on its
// standard input on, and prints what is acknowledged, until it dies.
func writeWorker([]string) int {
	var start []found
	if err := json.NewDecoder(os.Stdin).Decode(&start); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	failed := false
	for _, f := range start {
		shape := shapeOf(f.File)
		wg.Go(func() {
			if shape == "journal" && f.Torn > 0 {
				st, err := os.Stat(f.File)
				if err == nil {
					err = os.Truncate(f.File, st.Size()-int64(f.Torn))
				}
				if err != nil {
					fmt.Fprintln(os.Stderr, err)
					return
				}
			}
			for n := f.Last + 1; ; n++ {
				err := put(shape, f.File, n)
				mu.Lock()
				if err != nil {
					fmt.Fprintln(os.Stderr, f.File, n, err)
					failed = true
				} else {
					fmt.Printf("%s %d\n", f.File, n)
				}
				mu.Unlock()
				if err != nil {
					return
				}
			}
		})
	}
	wg.Wait()
	if failed {
		return 1
	}
	return 0
}

// audit looks at one file.
func audit(file string) found {
	if shapeOf(file) == "image" {
		return auditImage(file)
	}
	f := found{File: file}
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return f
	}
	if err != nil {
		f.Bad = err.Error()
		return f
	}
	journal := shapeOf(file) == "journal"
	for len(b) >= 16 {
		n, size := binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:])
		if journal && n != f.Last+1 {
			f.Bad = fmt.Sprintf("generation %d follows %d", n, f.Last)
			return f
		}
		if want := content(file, n); !bytes.Equal(b[:min(len(b), len(want))], want[:min(len(b), len(want))]) || size != uint64(len(want)) {
			f.Bad = fmt.Sprintf("generation %d is not what was written", n)
			return f
		} else if len(b) < len(want) {
			break
		}
		f.Last, b = n, b[size:]
		if !journal {
			break
		}
	}
	if f.Torn = len(b); f.Torn > 0 && !journal {
		f.Bad = fmt.Sprintf("%d bytes beyond generation %d", f.Torn, f.Last)
	}
	return f
}

// auditWorker prints what it finds in the files given.
func auditWorker(files []string) int {
	out := make([]found, len(files))
	for i, f := range files {
		out[i] = audit(f)
	}
	if err := json.NewEncoder(os.Stdout).Encode(out); err != nil {
		return 1
	}
	return 0
}

// others returns the nodes but one.
func others(nodes []string, but string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == but })
}

// Ten times (a hundred in the torture tier, or UNUM_ROUNDS times) all nodes lose
// power while programs on each of them write: nothing that fsync (for a new
// name, of its directory) acknowledged is missing, and nothing is there that was not
// written. What each node did to several files and names without a sync is there
// up to a moment, and not beyond it. Every other time one node goes first, and every fourth time the leader has just
// moved to a writer. In the torture tier the store is tended meanwhile: see tended.
func TestPowerLosses(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	powerLosses(t, harness.Up, testenv.Pick(10, 10, 100), false)
}

// TestPowerLossesBeforeFinalize is the same in a cluster that still uses the formats of the latest release. Two more rounds
// follow after the upgrade is finalized, on the same files.
func TestPowerLossesBeforeFinalize(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	harness.Release(t, harness.LatestRelease)
	testenv.ParallelAfterSetup(t)
	powerLosses(t, harness.UpBeforeFinalize, testenv.Pick(4, 4, 30), true)
}

// writers are the write workers of one round, and what they have acknowledged.
type writers struct {
	c     *harness.Cluster
	state map[string]found // before the round
	wg    sync.WaitGroup   // ends when they have died

	mu    sync.Mutex
	acked map[string]uint64
}

// start has a node write files until it loses power.
func (w *writers) start(node string, files ...string) {
	t := w.c.T
	t.Helper()
	var start []found
	for _, f := range files {
		start = append(start, w.state[f])
	}
	in, err := json.Marshal(start)
	if err != nil {
		t.Fatal(err)
	}
	cmd := w.c.Worker(node, "write")
	cmd.Stdin = bytes.NewReader(in)
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w.wg.Go(func() {
		for s := bufio.NewScanner(out); s.Scan(); {
			var f string
			var g uint64
			if _, err := fmt.Sscanf(s.Text(), "%s %d", &f, &g); err == nil && slices.Contains(files, f) { // else cut off with its writer
				w.mu.Lock()
				w.acked[f] = max(w.acked[f], g)
				w.mu.Unlock()
			}
		}
		io.Copy(io.Discard, out)
		cmd.Wait() // killed with its node
		if complaints.Len() > 0 {
			t.Logf("%s: %s", node, complaints.Bytes())
		}
	})
}

// await waits until each of the files has so many new generations acknowledged.
func (w *writers) await(generations uint64, files ...string) {
	w.c.T.Helper()
	var behind []string
	if !harness.HoldsOften(90*time.Second, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		behind = slices.DeleteFunc(slices.Clone(files), func(f string) bool { return w.acked[f] >= w.state[f].Last+generations })
		return len(behind) == 0
	}) {
		w.c.T.Errorf("the writers of %v do not get on", behind)
	}
}

func powerLosses(t *testing.T, up func(*testing.T, int, ...string) *harness.Cluster, rounds int, finalize bool) {
	long := testenv.Runs(testenv.Torture)
	if n, err := strconv.Atoi(os.Getenv("UNUM_ROUNDS")); err == nil {
		rounds = n
	}
	finalizeAt := -1
	if finalize {
		finalizeAt, rounds = rounds, rounds+2
	}
	seed := testenv.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	size := "4G"
	if rounds > 10 { // in most rounds there is no time to give anything back
		size = "8G"
	}
	c := up(t, 3, "--disk-size", size)
	nodes := []string{"n1", "n2", "n3"}
	files := map[string][]string{}
	var all []string
	for _, s := range shapes {
		c.Must("n1", "mkdir -p /unum/load/"+s)
		for _, n := range nodes {
			files[n] = append(files[n], filepath.Join("/unum/load", s, n))
		}
	}
	for _, n := range nodes {
		all = append(all, files[n]...)
	}
	small, large := slices.Clone(all), filepath.Join("/unum/load", largeShape, "file")
	c.Must("n1", "mkdir "+filepath.Dir(large))
	all = append(all, large)
	state := map[string]found{}
	for _, f := range all {
		state[f] = found{File: f}
	}
	total, did, kept, unsynced := 0, 0, 0, 0
	store := tended{c: c, did: map[string]int{}}
	for round := range rounds {
		if round == finalizeAt {
			c.Must("n1", "UNUM upgrade finalize")
		}
		w := &writers{c: c, state: state, acked: map[string]uint64{}}
		early := "" // the file that has attracted the leader
		if round%4 == 2 {
			n := others(nodes, c.RootLeader("n1"))[rng.IntN(2)]
			early = filepath.Join("/unum/load/overwritten", n)
			w.start(n, early)
			harness.Until(t, "the leader follows its writer", 2*time.Minute, func() bool { return c.RootLeader(n) == n })
		}
		doers := map[string]*doer{}
		var dirs []string
		for _, n := range nodes {
			dirs = append(dirs, fmt.Sprintf("/unum/load/%d-%s", round, n))
		}
		c.Must("n1", "mkdir "+strings.Join(dirs, " "))
		for i, n := range nodes {
			doers[n] = startSequence(c, t, n, dirs[i], rng.Uint64())
		}
		for _, n := range nodes {
			w.start(n, others(files[n], early)...)
		}
		w.await(4, small...)
		for n, d := range doers {
			harness.Until(t, "a sync of "+n+" is acknowledged", 60*time.Second, func() bool { _, acked := d.progress(); return acked > 0 })
		}
		end := func() {}
		if long {
			end = store.begin(t, round, rng)
		}
		w.start(nodes[rng.IntN(3)], large)
		w.await(1, large)
		time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond) // any moment
		if first := nodes[rng.IntN(3)]; round%2 == 1 {
			c.Lab("kill", first)
			time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
			c.Lab("kill", others(nodes, first)...)
		} else {
			c.Lab("kill", nodes...)
		}
		w.wg.Wait()
		end()
		c.Lab("start", nodes...)
		on := nodes[round%3]
		out, err := c.Worker(on, "audit", all...).Output()
		if err != nil {
			t.Fatalf("round %d: audit on %s: %v", round, on, err)
		}
		var fs []found
		if err := json.Unmarshal(out, &fs); err != nil {
			t.Fatalf("round %d: audit on %s: %v: %s", round, on, err, out)
		}
		for _, f := range fs {
			if f.Bad != "" {
				t.Errorf("round %d: %s: %s", round, f.File, f.Bad)
			}
			acked := max(w.acked[f.File], state[f.File].Last) // what an audit has seen is durable too
			if f.Last < acked {
				t.Errorf("round %d: %s: generation %d was acknowledged, %d is there", round, f.File, acked, f.Last)
			}
			total += int(acked - state[f.File].Last)
			state[f.File] = f
		}
		out, err = c.Worker(on, "state", dirs...).Output()
		if err != nil {
			t.Fatalf("round %d: state on %s: %v", round, on, err)
		}
		var there map[string]map[string]seen
		if err := json.Unmarshal(out, &there); err != nil {
			t.Fatalf("round %d: state on %s: %v", round, on, err)
		}
		for n, d := range doers {
			<-d.over
			d.cmd.Wait() // killed with its node
			k, err := d.prefix(there[d.dir])
			if err != nil {
				t.Errorf("round %d, %s: %v; it said %s", round, n, err, d.errOut.Bytes())
				continue
			}
			done, acked := d.progress()
			did, kept = did+done, kept+min(k, done)
			unsynced += max(0, min(k, done)-acked)
		}
		if long {
			store.check(t, round, on, round == rounds-1)
			for _, f := range all { // a long journal begins anew: the disks would be full before the end
				if dir := filepath.Dir(f); filepath.Base(dir) == "journal" && state[f].Last > 4000 {
					c.Must(on, "rm "+f+" && sync "+dir)
					state[f] = found{File: f}
				}
			}
		}
		if t.Failed() {
			return
		}
	}
	t.Logf("%d writes acknowledged in %d rounds, none lost; of %d operations in order the first %d were there, %d of these without a sync", total, rounds, did, kept, unsynced)
	if kept == did {
		t.Error("nothing was lost that was not synced: the power went at no moment that tells anything")
	}
}
