package change

import (
	"encoding/hex"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

var sample = Event{Kind: Move, IsDir: true, Local: true, At: 1, Ino: 2, Dir: 3, ToDir: 4, Replaced: 5, Name: "a", ToName: "\xffb", Mtime: 6, Ctime: 300}

func TestEncoding(t *testing.T) {
	const golden = "c40102030405ac02a602010261ff62"
	b := Encode([]Event{sample})
	if got, err := Decode(b); hex.EncodeToString(b) != golden || err != nil || !slices.Equal(got, []Event{sample}) {
		t.Errorf("%x decodes to %v, %v", b, got, err)
	}
	for _, e := range []Event{{Kind: Create, Dir: 1, Name: "../x"}, {Kind: Create, Dir: 1, Name: ".."}, {Kind: Create, Dir: 1},
		{Kind: Remove, Name: "x"}, {Kind: Modify, Replaced: 1}, {Kind: Close + 1}, {}} {
		if _, err := Decode(Encode([]Event{e})); err == nil {
			t.Errorf("%+v is accepted", e)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(Encode([]Event{sample, {Kind: Close, Ino: 7, Mtime: -1}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		events, err := Decode(b)
		if again, _ := Decode(Encode(events)); err == nil && !slices.Equal(events, again) {
			t.Errorf("%v becomes %v", events, again)
		}
	})
}

func brief(events []Event) (s string) {
	for _, e := range events {
		s += fmt.Sprintf("%c%d ", " +L-MwAc"[e.Kind], e.Ino)
	}
	return s
}

func TestLogMergesAndIsBounded(t *testing.T) {
	var l Log
	for _, e := range []Event{{Kind: Modify, Ino: 1}, {Kind: Modify, Ino: 2}, {Kind: Modify, Ino: 1}, {Kind: Close, Ino: 1}, {Kind: Modify, Ino: 1}} {
		l.Add(&e)
	}
	if got, _ := Decode(l.Data); brief(got) != "w1 w2 c1 w1 " || l.Lost {
		t.Errorf("%s, lost: %v", brief(got), l.Lost)
	}
	for range 100_000 {
		l.Add(&sample)
	}
	if _, err := Decode(l.Data); len(l.Data) > MaxReport || !l.Lost || err != nil {
		t.Errorf("%d bytes, lost: %v, %v", len(l.Data), l.Lost, err)
	}
}

func TestFilter(t *testing.T) {
	in, outside, nameless := &Event{Kind: Close, Ino: 9, Dir: 5}, &Event{Kind: Close, Ino: 9, Dir: 6}, &Event{Kind: Close, Ino: 9}
	var none Filter
	f := none.With(5)
	if none.Matches(in) || none.Matches(nameless) || none.Sum() != 0 || !f.Matches(in) || f.Matches(outside) || !f.Matches(nameless) || !Everything.Matches(outside) {
		t.Error("a filter matches the wrong events")
	}
}

func TestHistoryAnnouncesGaps(t *testing.T) {
	var h History
	h.Add(Report{Arrived: 1, Data: []byte{1}})
	h.Add(Report{Arrived: 2, Lost: true})
	if rs, next, gap := h.From(0, 0); len(rs) != 1 || next != 1 || gap {
		t.Errorf("a page has %d reports, next %d, gap %v", len(rs), next, gap)
	}
	if _, _, gap := h.From(1, 0); !gap || h.Complete != 2 {
		t.Errorf("a loss: gap %v, complete from %d", gap, h.Complete)
	}
	for range 100_000 {
		h.Add(Report{Arrived: 3, Data: make([]byte, 100)})
	}
	if rs, next, gap := h.From(2, 1); rs != nil || next != h.End() || !gap || h.size > maxHistory || h.Complete != 3 {
		t.Errorf("after a flood: next %d, gap %v, %d bytes", next, gap, h.size)
	}
	if h.Trim(clock.Instant(2 * KeepFor)); h.size != 0 || len(h.Before(h.End())) != 0 {
		t.Errorf("%d bytes outlast their time", h.size)
	}
}

func TestMergeOrdersWriters(t *testing.T) {
	report := func(s ids.Session, skew time.Duration, events ...Event) Report {
		return Report{Session: s, Skew: skew, Arrived: 100, Data: Encode(events)}
	}
	got := Merge([]Report{
		report(1, 0, Event{Kind: Create, Ino: 1, At: 10, Local: true}, Event{Kind: Create, Ino: 3, At: 30}),
		report(2, -1000, Event{Kind: Create, Ino: 2, At: 1020, Local: true}, Event{Kind: Create, Ino: 5, At: 9999}),
		report(1, -20, Event{Kind: Create, Ino: 4, At: 31}), // it was delayed less
	}, 1)
	if brief(got) != "+1 +2 +3 +4 +5 " || !got[0].Local || got[1].Local || got[4].At != 100 {
		t.Errorf("%+v", got)
	}
}

func TestSelect(t *testing.T) {
	got := Subscription{1: 10}.Select([]Event{
		{Kind: Create, Ino: 2, Dir: 1, At: 9}, {Kind: Modify, Ino: 2, At: 9}, // before the watch
		{Kind: Create, Ino: 3, Dir: 1, IsDir: true, At: 10}, {Kind: Create, Ino: 4, Dir: 3, At: 11},
		{Kind: Create, Ino: 5, Dir: 99, IsDir: true, At: 12}, {Kind: Create, Ino: 6, Dir: 5, At: 12},
		{Kind: Move, Ino: 7, Dir: 99, ToDir: 1, At: 13}, {Kind: Modify, Ino: 8, At: 14},
	})
	if brief(got) != "+3 +4 M7 w8 " {
		t.Error(brief(got))
	}
}

func TestCommitClosesAfterTheLastWrite(t *testing.T) {
	var c Commit
	add := func(ops ...meta.Op) {
		results := make([]meta.Result, len(ops))
		for i, op := range ops {
			results[i].Ino = op.Ino
		}
		c.Add(ops, results)
	}
	add(meta.Op{Kind: meta.OpCreate, Ino: 2, Mode: syscall.S_IFREG}, meta.Op{Kind: meta.OpWrite, Ino: 2}, meta.Op{Kind: meta.OpCreate, Ino: 3, Mode: syscall.S_IFDIR})
	add(meta.Op{Kind: meta.OpWrite, Ino: 2}, meta.Op{Kind: meta.OpSetLock, Ino: 2}, meta.Op{Kind: meta.OpSetAttr, Ino: 2, Mask: meta.SetMtime}, meta.Op{Kind: meta.OpRename, Ino: 2})
	if got := brief(c.Events()); got != "+2 w2 +3 w2 w2 c2 M2 " {
		t.Error(got)
	}
	if add(slices.Repeat([]meta.Op{{Kind: meta.OpWrite, Ino: 2}}, maxCommit)...); !c.Lost || c.Events() != nil {
		t.Error("a commit that is too large has events")
	}
}
