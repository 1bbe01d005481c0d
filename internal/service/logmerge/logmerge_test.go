package logmerge

import (
	"iter"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func piece(job ids.Job, time int64, text string) Piece {
	return Piece{Job: job, FD: 1, Time: time, Data: []byte(text)}
}

func text(pieces iter.Seq[Piece]) (s string) {
	for p := range pieces {
		s += string(p.Data)
	}
	return s
}

func TestMergeAndTail(t *testing.T) {
	all := Merge([]iter.Seq[Piece]{
		slices.Values([]Piece{piece(1, 1, "a\n"), piece(1, 3, "c\nd"), piece(1, 3, "d\n")}),
		slices.Values([]Piece{piece(2, 2, "b\n"), piece(2, 3, "e\n"), piece(2, 1, "f")}), // its clock is set back
		slices.Values([]Piece{{Job: 3, Data: []byte("!")}}),
	})
	if got := text(all); got != "!a\nb\nc\ndd\ne\nf" {
		t.Errorf("merged: %q", got)
	}
	for n, want := range map[uint32]string{0: "!", 1: "!f", 3: "!dd\ne\nf", 99: text(all)} {
		if got, err := Tail(all, n, 1000); err != nil || text(got) != want {
			t.Errorf("the last %d: %q, %v", n, text(got), err)
		}
	}
	if _, err := Tail(all, 99, 300); !errs.Has(err, errs.TooLarge) {
		t.Errorf("beyond the limit: %v", err)
	}
}

func TestLiveLetsEarlierOutputOvertake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pieces, shown := make(chan Piece), make(chan Piece, 9)
		go Live(t.Context(), pieces, func(p Piece) error { shown <- p; return nil })
		time.Sleep(window - 1)
		pieces <- piece(1, 2, "b")
		time.Sleep(window - 1)
		pieces <- piece(2, 1, "a")
		pieces <- piece(2, 4, "d")
		time.Sleep(window - 1)
		if len(shown) != 2 {
			t.Errorf("%d pieces were passed on in time", len(shown))
		}
		pieces <- piece(1, 3, "c")
		close(pieces)
		if got := text(slices.Values([]Piece{<-shown, <-shown, <-shown, <-shown})); got != "abcd" {
			t.Errorf("got %q", got)
		}
	})
}
