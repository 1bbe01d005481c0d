package gather

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/jobapi"
)

func TestMeeting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table
		join := func(uid uint32, g jobapi.Gather) string {
			g.Name, g.Count = "m", 2
			pieces, err := table.Join(t.Context(), uid, &g)
			if errs.Has(err, errs.Stale) {
				return "again"
			}
			return fmt.Sprintf("%q %v", pieces, err)
		}
		const all, none = `["" "b"] <nil>`, "[] <nil>"
		for i, c := range []struct {
			uid  uint32
			g    jobapi.Gather
			want string
		}{
			{1, jobapi.Gather{}, "again"},
			{1, jobapi.Gather{Data: []byte("other")}, "again"},
			{1, jobapi.Gather{Index: 1, Peek: true}, none},
			{2, jobapi.Gather{Index: 1, Data: []byte("another user")}, "again"},
			{1, jobapi.Gather{Index: 1, Data: []byte("b")}, all},
			{1, jobapi.Gather{}, all},
			{1, jobapi.Gather{Peek: true}, all},
		} {
			if got := join(c.uid, c.g); got != c.want {
				t.Errorf("call %d: %s, want %s", i, got, c.want)
			}
		}
		time.Sleep(keep + time.Second)
		if got := join(1, jobapi.Gather{Peek: true}); got != none || len(table.used) != 0 {
			t.Errorf("later: %s, and the users have %v", got, table.used)
		}
	})
}

func TestBounds(t *testing.T) {
	var table Table
	for _, g := range []jobapi.Gather{{}, {Count: 1, Index: 1}, {Count: 1, Index: -1}, {Count: maxCount + 1}} {
		if _, err := table.Join(t.Context(), 1, &g); !errs.Has(err, errs.Invalid) {
			t.Errorf("%+v: %v", g, err)
		}
	}
	post := func(uid uint32, name, size int) error {
		_, err := table.Join(t.Context(), uid, &jobapi.Gather{Name: fmt.Sprint(name), Count: 1, Data: make([]byte, size)})
		return err
	}
	if err := post(1, 0, maxMeeting); !errs.Has(err, errs.TooLarge) {
		t.Errorf("a large piece: %v", err)
	}
	n := 0
	for ; n < 100 && post(1, n, 1<<20) == nil; n++ {
	}
	if err := post(2, 0, 1<<20); n != maxUser>>20-1 || err != nil {
		t.Errorf("one user could store %d MiB; another: %v", n, err)
	}
}
