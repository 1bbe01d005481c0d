package health

import (
	"errors"
	"time"
)

// clientClockApart replaces ClockApart on a client node, whose estimate includes the delay of a slow link.
const clientClockApart = time.Minute

// Client is what only a client node's conditions follow from.
type Client struct {
	Connected  bool          // to any server node
	User       string        // who owns the mount; empty if nobody has logged in
	LoginEnded bool          // that user must log in again
	MountError error         // why the file system cannot be mounted
	ClockAhead time.Duration // of the server nodes'
	Offline    Offline
}

// Offline is the state of a client node's disconnected work.
type Offline struct {
	Blocked   []string // names of volumes
	Conflicts int
	Damage    []error
}

func (d *decision) offline(o Offline) {
	for _, volume := range o.Blocked {
		d.say(OfflineBlocked, volume, "", "volume %s cannot reconnect, so programs work on this machine's copy", volume)
	}
	if o.Conflicts > 0 {
		d.say(Conflicts, d.self(), "", "unresolved conflicts from offline work: %d", o.Conflicts)
	}
	if err := errors.Join(o.Damage...); err != nil {
		d.say(OfflineDamaged, d.self(), "", "%s", words(err))
	}
}

// client is about a client node. Being away or without files is no error there.
func (d *decision) client() {
	in, c := d.in, d.in.Client
	if c == nil {
		return
	}
	d.offline(c.Offline)
	if !c.Connected {
		d.say(Disconnected, d.self(), "", "%v reaches no server node", d.here())
	}
	if c.ClockAhead.Abs() > clientClockApart {
		d.say(ClockDiffers, d.self(), "", "the clock of %s is %s that of the cluster", d.here(), ahead(c.ClockAhead.Round(time.Second)))
	}
	switch {
	case c.MountError != nil:
		d.say(CannotMount, in.Mount, "", "%s is not mounted: %s", in.Mount, words(c.MountError))
	case c.User == "":
	case !in.Mounted:
		d.say(NotMounted, in.Mount, "wait: it is being mounted", "%s is not mounted on %v", in.Mount, d.here())
	case c.LoginEnded:
		d.say(LoginEnded, c.User, "", "the login of %s has expired or was revoked", c.User)
	case c.Connected && !in.Session:
		d.say(NoSession, d.self(), "wait a few seconds; if it persists, run unum status and unum audit on a server node",
			"%v has no session: the root volume's leader does not answer, or refuses user %s", d.here(), c.User)
	}
}
