package dest

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
)

// presencePrefix begins the names of the empty objects that announce activities: .active-ACTIVITY.RANDOM. They are in
// the top directory, because a new directory would need space, and would belong to whoever came first.
const presencePrefix = ".active-"

// Announce shows an activity to Active until end is called or the process dies. Like a lease, it keeps replacing an
// object, but any number of processes may announce the same activity. Its name has no dot or slash.
func Announce(ctx context.Context, s Store, activity string) (end func(), _ error) {
	var own []string
	renew := func(ctx context.Context) error {
		name := presencePrefix + activity + "." + rand.Text()
		if err := s.Put(ctx, name, nil); err != nil {
			return err
		}
		// The previous object stays, because a listing could miss both a new name and a deleted one.
		if own = append(own, name); len(own) > 2 {
			_ = s.Delete(ctx, own[0]) // an object that remains expires
			own = own[1:]
		}
		return nil
	}
	if err := renew(ctx); err != nil {
		return func() {}, err
	}
	calls, cancel := context.WithCancel(context.WithoutCancel(ctx)) // an interrupted renewal would leave an object
	ctx, stop := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for clock.Sleep(ctx, leaseRenewal) {
			_ = renew(calls) // the next one may succeed
		}
	})
	return sync.OnceFunc(func() {
		defer cancel()
		defer time.AfterFunc(leaseRenewal, cancel).Stop()
		stop()
		renewer.Wait()
		for _, name := range own {
			_ = s.Delete(calls, name) // as above
		}
	}), nil
}

// announcements returns the objects of those activities that have any.
func announcements(ctx context.Context, s Store, activities []string) (map[string][]string, error) {
	names, err := s.List(ctx, "")
	found := map[string][]string{}
	for name := range names {
		rest, is := strings.CutPrefix(name, presencePrefix)
		if activity, _, _ := strings.Cut(rest, "."); is && slices.Contains(activities, activity) {
			found[activity] = append(found[activity], name)
		}
	}
	return found, err
}

// Active returns the activities that were announced before the call and continue. It watches each one until it is
// renewed, ends or expires, and removes the expired announcements.
func Active(ctx context.Context, s Store, activities ...string) (active []string, _ error) {
	watched, err := announcements(ctx, s, activities)
	if err != nil {
		return nil, err
	}
	for polls := leaseExpiry / leasePoll; polls > 0 && len(watched) > 0; polls-- {
		if !clock.Sleep(ctx, leasePoll) {
			return nil, context.Cause(ctx)
		}
		now, err := announcements(ctx, s, activities)
		if err != nil {
			return nil, err
		}
		for activity, first := range watched {
			if slices.ContainsFunc(now[activity], func(name string) bool { return !slices.Contains(first, name) }) {
				active = append(active, activity)
			} else if now[activity] != nil {
				continue
			}
			delete(watched, activity)
		}
	}
	for _, names := range watched {
		for _, name := range names {
			_ = s.Delete(ctx, name) // or it expires again
		}
	}
	return active, nil
}
