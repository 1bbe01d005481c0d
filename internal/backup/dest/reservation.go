package dest

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

const (
	// reservationRenewal is how often a reader of an append-only destination adds an object.
	reservationRenewal = time.Hour
	// reservationExpiry is how long that object counts, unless its reader has said that it is finished.
	reservationExpiry = 2 * time.Hour
)

// reservationDir holds empty objects named ACTIVITY.RANDOM.NUMBER while an activity runs, and then ACTIVITY.RANDOM.end.
const (
	reservationDir = ".readers/"
	endSuffix      = ".end"
)

// Reserve is Announce for a process that may not delete. It adds few objects, at the price of a late expiry.
func Reserve(ctx context.Context, s Store, activity string) (end func(), _ error) {
	s, run := AppendOnly(s), reservationDir+activity+"."+rand.Text()
	if err := s.Put(ctx, run+".0", nil); err != nil {
		return func() {}, err
	}
	ctx, stop := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for n := 1; clock.Sleep(ctx, reservationRenewal); n++ {
			_ = s.Put(ctx, run+"."+strconv.Itoa(n), nil) // the next one may succeed
		}
	})
	return sync.OnceFunc(func() {
		stop()
		renewer.Wait()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaseRenewal)
		defer cancel()
		_ = s.Put(ctx, run+endSuffix, nil) // or the reservation expires
	}), nil
}

// Reserved returns those of the activities that have been reserved, and have neither ended nor expired.
func Reserved(ctx context.Context, s Store, activities ...string) ([]string, error) {
	live, _, err := readReservations(ctx, s)
	return slices.DeleteFunc(slices.Clone(activities), func(a string) bool { return !live[a] }), err
}

// readReservations returns the running activities, and the other objects in an order in which they can be deleted.
func readReservations(ctx context.Context, s Store) (live map[string]bool, over []string, _ error) {
	times, err := s.Times(ctx, reservationDir)
	live = map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(times)) { // digits sort before endSuffix
		activity, rest, _ := strings.Cut(name, ".")
		random, _, _ := strings.Cut(rest, ".")
		if _, ended := times[activity+"."+random+endSuffix]; ended || time.Since(times[name]) > reservationExpiry {
			over = append(over, reservationDir+name)
		} else {
			live[activity] = true
		}
	}
	return live, over, err
}
