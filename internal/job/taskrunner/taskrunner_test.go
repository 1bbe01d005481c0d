package taskrunner

import (
	"bytes"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/wire"
)

func TestLine(t *testing.T) {
	for _, v := range []struct {
		template []string
		line     string
		want     []string
	}{
		{nil, "a | b", []string{"/bin/sh", "-c", "a | b"}},
		{[]string{"echo"}, "a b", []string{"echo", "a b"}},
		{[]string{"{}", "-o", "{}/{}.csv", "x"}, "{}", []string{"{}", "-o", "{}/{}.csv", "x"}},
		{[]string{"cp", "in/{}", "out"}, "é\xff\"", []string{"cp", "in/é\xff\"", "out"}},
	} {
		var template [][]byte
		for _, a := range v.template {
			template = append(template, []byte(a))
		}
		if got := Line(template, []byte(v.line)); !slices.Equal(got, v.want) {
			t.Errorf("%q of %q: %q, want %q", v.line, v.template, got, v.want)
		}
	}
}

// TestSlowClient: what a task wrote last is sent also when the time is over in which its
// pipe is read, and not awaited from a process that has left it and keeps the pipe.
func TestSlowClient(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	want := bytes.Repeat([]byte("0123456789"), 2*copyBuf/10)
	if _, err := w.Write(want); err != nil {
		t.Fatal(err)
	}
	r.SetReadDeadline(time.Unix(1, 0))
	var sent bytes.Buffer
	k := newWorker(&sent)
	k.output(1, 1, r)
	k.w.Flush()
	var got []byte
	for sent.Len() > 0 {
		f, err := wire.ReadFrame(&sent, wire.MaxFrame)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, f.Body...)
	}
	if !bytes.Equal(got, want) {
		t.Errorf("%d bytes sent of %d", len(got), len(want))
	}
}
