package node

import (
	"fmt"

	"github.com/unum-os/unum/internal/fs/lostfound"
)

// lostNotice returns what the owner of lost changes is told.
func lostNotice(r lostfound.Rest, host string) string {
	if r.ID == 0 {
		return fmt.Sprintf("Your latest changes did not reach the cluster, and %s has no room to keep them. Files: %d\nRun unum lost list there, and drop what you no longer need.", host, r.Files)
	}
	return fmt.Sprintf("Your latest changes did not reach the cluster, and are kept on %s. Files: %d\nRun unum lost show %d there.", host, r.Files, r.ID)
}
