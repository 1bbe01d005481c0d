package agent

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobdir"
	"github.com/unum-os/unum/internal/job/logs"
)

// TestChattyJob: a job that prints without end takes a bounded part of the disk. Who reads it
// is told that the beginning has gone, and has its last lines; who follows it goes on behind
// the cut when the connection breaks there.
func TestChattyJob(t *testing.T) {
	r := newRig(t)
	gate := r.dirs[2] + "/go"
	const lines = 600_000
	id := r.detach("sh", "-c", `seq -f %0100.0f `+fmt.Sprint(lines)+`; until [ -e "$0" ]; do sleep 0.02; done; echo end`, gate)
	dir := r.mgrs[2].jobDir(id)
	until(t, "all is printed", func() bool {
		end, _ := logs.NewReader(dir, "out", 0).End()
		return end == lines*101
	})
	if size := logs.Size(dir); size > 17<<20 {
		t.Errorf("%d bytes are kept", size)
	}
	var out bytes.Buffer
	var notes []string
	read := &api.LogsRequest{Job: uint64(id)} // and how far it has come
	if err := r.home.SendLogs(r.ctx(), read, 0, func(piece *api.LogsResponse) error {
		if read.Incarnation = piece.Incarnation; piece.Fd == 0 {
			notes, read.Stdout = append(notes, string(piece.Data)), piece.Stdout
		}
		if piece.Fd == 1 {
			out.Write(piece.Data)
			read.Stdout += uint64(len(piece.Data))
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	first, _, _ := bytes.Cut(out.Bytes(), []byte("\n"))
	if len(notes) != 1 || !strings.Contains(notes[0], "the beginning of its stdout") || len(first) != 100 || read.Stdout != lines*101 {
		t.Errorf("%q, then %q; read to %d", notes, first, read.Stdout)
	}
	if err := os.WriteFile(gate, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	rest := ""
	read.Follow = true
	if err := r.home.SendLogs(r.ctx(), read, 0, func(piece *api.LogsResponse) error { rest += string(piece.Data); return nil }); err != nil || rest != "end\n" {
		t.Errorf("%q, %v", rest, err)
	}
}

// TestForget: a job that has ended is forgotten with its output, by its owner and root; one
// that runs is not.
func TestForget(t *testing.T) {
	r := newRig(t)
	id := r.detach("sleep", "1000")
	if err := r.home.Forget(r.ctx(), id, 0); !errs.Has(err, errs.Busy) {
		t.Errorf("one that runs: %v", err)
	}
	if err := r.kill(id, 9); err != nil {
		t.Fatal(err)
	}
	r.wait(id)
	if err := r.home.Forget(r.ctx(), id, 1234); !errs.Has(err, errs.Permission) {
		t.Errorf("another's: %v", err)
	}
	if err := r.home.Forget(r.ctx(), id, 0); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(r.mgrs[2].jobDir(id)); !os.IsNotExist(err) {
		t.Errorf("its output: %v", err)
	}
	if js := r.home.PS(r.ctx(), true).Jobs; len(js) != 0 {
		t.Errorf("%+v", js)
	}
}

// TestTidy: old output goes by itself, and where the disk is short of space what is large.
func TestTidy(t *testing.T) {
	r := newRig(t)
	m := r.mgrs[2]
	little, large := r.detach("echo", "x"), r.detach("head", "-c", fmt.Sprint(2*logs.Little), "/dev/zero")
	r.wait(little)
	r.wait(large)
	until(t, "both have left", func() bool { return len(m.Jobs()) == 0 })
	kept := func(want ...bool) {
		t.Helper()
		for i, id := range []int{int(little), int(large)} {
			if _, err := os.Stat(fmt.Sprint(jobdir.Root(m.cfg.Dir), "/", id)); (err == nil) != want[i] {
				t.Errorf("job %d: kept %v, want %v", id, err == nil, want[i])
			}
		}
	}
	m.tidy()
	kept(true, true)
	m.cfg.Output.Spare = 1 << 62
	m.tidy()
	kept(true, false)
	if err := r.home.Logs(r.ctx(), large, 0, false, nil); !errs.Has(err, errs.NotFound) || !strings.Contains(err.Error(), "no longer kept") {
		t.Error(err)
	}
	m.cfg.Output.Spare = 0
	m.mu.Lock()
	old := m.ended[little]
	old.End = time.Now().Add(-logs.KeepFor - time.Hour).UnixNano()
	m.ended[little] = old
	m.mu.Unlock()
	m.tidy()
	kept(false, false)
}
