package clock

import (
	"context"
	"testing"
	"time"
)

// A process that stood still counts no more of it than a late beat may take.
func TestAwake(t *testing.T) {
	var s Shifted
	Use(&s)
	defer Use(nil)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- Watch(ctx) }()
	for awakeWatchers() == 0 {
		time.Sleep(time.Millisecond)
	}
	was, before := Awake(), Now()
	if err := s.Set(0, time.Hour); err != nil { // as after a sleep of the machine
		t.Fatal(err)
	}
	if d := Awake().Sub(was); d < 0 || d > time.Minute {
		t.Errorf("an hour of standstill counts %v", d)
	}
	for Awake().Sub(was) < 2*awakeMost { // it goes on with the next beats
		time.Sleep(time.Millisecond)
	}
	cancel()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if all, counted := Now().Sub(before), Awake().Sub(was); all-counted < 50*time.Minute {
		t.Errorf("of %v, %v count", all, counted)
	}
}

func awakeWatchers() int {
	awake.mu.Lock()
	defer awake.mu.Unlock()
	return awake.watchers
}
