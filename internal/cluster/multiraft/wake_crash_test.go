package multiraft

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/ids"
)

// powerOff stops n, whose disk keeps only what was synced.
func (d *dorm) powerOff(n ids.Node) {
	image := d.disks[n].CrashClone(vfs.CrashCloneCfg{})
	d.stop(n)
	d.disks[n] = image
}

// step delivers one message or lets one host do one step, and reports whether there was any to do.
func (d *dorm) step() bool {
	if len(d.mail) > 0 {
		m := d.mail[0]
		d.mail = d.mail[1:]
		d.must(d.hosts[m.to].h.Receive(m.from, m.msg))
		return true
	}
	for _, n := range dormNodes {
		switch s := d.hosts[n]; {
		case s.Due().Work:
			d.must(s.Work())
		case s.Due().Write:
			d.must(s.Write())
		case s.Due().Apply:
			d.must(s.Apply())
		default:
			continue
		}
		return true
	}
	return false
}

// commit has the leader of g, whoever that becomes, commit cmd.
func (d *dorm) commit(g ids.Group, cmd string) {
	d.t.Helper()
	d.until(8*electionTicks, func() bool {
		for _, n := range dormNodes {
			if s := d.hosts[n]; s != nil {
				p := s.Propose(d.group(n, g), []byte(cmd))
				d.pump()
				if _, _, ok, err := p.Poll(); ok && err == nil {
					return true
				}
			}
		}
		return false
	})
}

// A proposal wakes one of two sleeping groups. After each step of that, the leader, a follower or all lose power.
func TestPowerLossAtEachStepOfWaking(t *testing.T) {
	const woken, other = ids.Group(10), ids.Group(11)
	for _, victims := range [][]ids.Node{{1}, {2}, dormNodes} {
		acks := 0
		for steps, more := 0, true; more && !t.Failed(); steps++ {
			t.Run(fmt.Sprint(victims, steps), func(t *testing.T) {
				d := newDorm(t, 2)
				p := d.hosts[1].Propose(d.group(1, woken), []byte("waking"))
				for range steps {
					more = d.step()
				}
				_, _, acked, err := p.Poll()
				d.must(err)
				for _, n := range victims {
					d.powerOff(n)
				}
				if len(d.hosts) > 0 {
					d.commit(woken, "without it")
					d.commit(other, "without it")
				}
				for _, n := range victims {
					d.boot(n, nil)
					open(t, d.hosts[n].h)
				}
				d.commit(woken, "with it")
				d.until(8*electionTicks, d.asleep)
				for _, g := range d.groups {
					first, _ := dump(t, d.group(1, g))
					for _, n := range dormNodes {
						if state, _ := dump(t, d.group(n, g)); state != first {
							t.Errorf("group %d differs on %v", g, n)
						}
					}
				}
				if has(t, d.group(1, woken), "with it"); acked {
					acks++
					has(t, d.group(1, woken), "waking")
				}
			})
		}
		if acks == 0 {
			t.Errorf("%v: the power never failed after the acknowledgement", victims)
		}
	}
}

// Nobody uses the group, and nothing announces the death of its leader.
func TestLeaderOfASleepingGroupDies(t *testing.T) {
	d := newDorm(t, 1)
	d.write(10)
	d.until(sleepTicks+3, d.asleep)
	d.powerOff(1)
	d.until(6*electionTicks, func() bool { return d.led(d.groups) == 1 && d.asleep() })
	for _, n := range dormNodes[1:] {
		if count(t, d.group(n, 10)) != 1 || d.hops(d.hosts[n].ReadIndex(d.group(n, 10))) < 0 {
			t.Errorf("%v lacks the command, or cannot read: %+v", n, d.group(n, 10).Status())
		}
	}
}
