package migrate

import (
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/job/shim"
)

// prepareTerminals gets a frozen job's terminals ready for the dump, and returns the keys of the files to leave out.
func (d *Dump) prepareTerminals() (keys []string, err error) {
	if len(d.holds.Aliases) > 0 {
		keys = []string{criu.DevTTYKey(d.holds.Aliases[0].Device)} // a job has one /dev
	}
	if len(d.holds.Ptys) > 0 {
		_, err = d.door.Do(shim.Order{Drain: d.holds.Ptys})
	}
	return keys, err
}

// nameTerminals puts the job's descriptors of /dev/tty into the complete images.
func (d *Dump) nameTerminals() error {
	for _, a := range d.holds.Aliases {
		if err := d.images.NameTerminal(a.PID, a.FD, a.Path); err != nil {
			return err
		}
	}
	return nil
}
