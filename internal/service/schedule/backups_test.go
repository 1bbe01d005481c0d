package schedule

import (
	"bytes"
	"testing"

	"github.com/unum-os/unum/internal/cluster/queuestate"
)

// Only root's verification of all backups counts, because its schedule raises conditions about the destination.
func TestVerifiedDestination(t *testing.T) {
	for _, c := range []struct {
		owner         uint32
		command, want string
	}{
		{0, "unum backup verify /mnt/b", "/mnt/b"},
		{0, "/opt/unum backup verify s3://b/p --credentials=/run/secrets/c", "s3://b/p"},
		{1000, "unum backup verify /mnt/b", ""},
		{0, "unum backup verify /mnt/b --backup=x", ""},
		{0, "unum backup verify relative", ""},
		{0, "unum backup list /mnt/b", ""},
		{0, "unum backup verify", ""},
	} {
		var e entry
		e.object.Owner, e.Job = c.owner, &queuestate.Submit{Submission: queuestate.Submission{Argv: bytes.Fields([]byte(c.command))}}
		if got := e.verifiedDestination(); got != c.want {
			t.Errorf("%q of UID %d verifies %q, want %q", c.command, c.owner, got, c.want)
		}
	}
}
