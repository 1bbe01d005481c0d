// Package patience defines how long the cluster waits for an outage to pass before it gives work up.
//
// Patience never extends authority: leases and sessions expire as quickly as without it. It only delays
// the decisions that destroy something. With a patience of 0, each of them keeps its own minimum delay.
package patience

import (
	"fmt"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/units"
)

const (
	// Key is the cluster setting. Its value is a duration as text.
	Key = "settings/patience"
	// Default is the patience of a cluster without a valid setting. It covers the reboot of a switch.
	Default = 5 * time.Minute
	// Unset is the text that withdraws a choice.
	Unset = "default"
	// Max bounds every patience.
	Max = 7 * 24 * time.Hour
)

// Choice is a patience that somebody may have chosen. The zero value means that nobody has, a negative one
// means a patience of 0, and a positive one counts nanoseconds. A pointer to it is a flag value.
type Choice int64

// Of returns the choice of d.
func Of(d time.Duration) Choice {
	if d <= 0 {
		return -1
	}
	return Choice(d)
}

// Or returns the chosen patience, or fallback if there is none.
func (c Choice) Or(fallback time.Duration) time.Duration {
	if c == 0 {
		return fallback
	}
	return min(max(time.Duration(c), 0), Max)
}

// Parse reads a patience such as 0, 90s or 1h. With an error, it returns no choice.
func Parse(text string) (Choice, error) {
	if text = strings.TrimSpace(text); text == Unset {
		return 0, nil
	}
	d, err := units.ParseDuration(text)
	if err != nil {
		return 0, err
	}
	if d < 0 || d > Max {
		return 0, fmt.Errorf("%q: want a duration from 0 to %dh", text, Max/time.Hour)
	}
	return Of(d), nil
}

// Set implements pflag.Value with Parse.
func (c *Choice) Set(text string) (err error) {
	*c, err = Parse(text)
	return err
}

// Type returns the name of the value in help texts.
func (Choice) Type() string { return "TIME" }

// String prints the choice so that Parse reads it, or nothing if there is none.
func (c Choice) String() string {
	if c == 0 {
		return ""
	}
	return units.Duration(c.Or(0)).String()
}
