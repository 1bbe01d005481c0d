package quota

import (
	"encoding/json"
	"math"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestLimitsOfUsers(t *testing.T) {
	l := Limits{User: Amount{10, 20}}
	for _, e := range []Exception{{7, 0, Unlimited}, {5, 50, 0}, {9, 1, 1}, {9, 0, 0}} {
		l.Users = With(l.Users, e)
	}
	for uid, want := range map[uint32]Amount{0: {}, 1: {10, 20}, 5: {50, 20}, 7: {10, 0}, 9: {10, 20}} {
		if got := l.Of(uid); got != want {
			t.Errorf("uid %d: %+v, want %+v", uid, got, want)
		}
	}
	if len(l.Users) != 2 {
		t.Errorf("%+v", l.Users)
	}
}

func TestCheck(t *testing.T) {
	for _, c := range []struct {
		account           Account
		limit, used, more Amount
		want              syscall.Errno
	}{
		{Account{}, Amount{10, 2}, Amount{9, 1}, Amount{1, 1}, 0},
		{Account{}, Amount{10, 2}, Amount{9, 1}, Amount{2, 0}, syscall.ENOSPC},
		{Owner(1), Amount{10, 2}, Amount{9, 2}, Amount{0, 1}, syscall.EDQUOT},
		{Owner(1), Amount{10, 2}, Amount{99, 1}, Amount{0, 1}, 0},
		{Owner(1), Amount{0, 2}, Amount{99, 9}, Amount{1, 0}, 0},
		{Owner(1), Amount{10, 0}, Amount{2, 0}, Amount{math.MaxUint64, 0}, syscall.EDQUOT},
	} {
		if got := errs.Errno(c.account.Check(c.limit, c.used, c.more)); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

// A volume's settings are a JSON value of at most 64 KiB.
func TestExceptionsFitTheSettings(t *testing.T) {
	b, err := json.Marshal(slices.Repeat([]Exception{{math.MaxUint32, 1 << 50, Unlimited}}, MaxExceptions))
	if err != nil || len(b) > 65000 {
		t.Errorf("%d bytes: %v", len(b), err)
	}
}
