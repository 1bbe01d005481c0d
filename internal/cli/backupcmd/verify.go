package backupcmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
)

func addIdentityFlag(cmd *cobra.Command) {
	cmd.Flags().String("identity", "", "decrypt with the age private keys in this `FILE`")
}

func verifyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "verify DEST", Short: "Read backups and check every byte",
		Long: `Read all backups, or one, and fail if any is damaged. The next backup then stores the affected
volumes in full. Without --identity, encrypted parts are only compared with their checksums, which
shows decay but not whether your key opens them. The command needs no cluster.`,
		Example: "  sudo unum backup verify /mnt/backup/unum --identity backup.key",
	}
	id := cmd.Flags().String("backup", "", "verify only the backup with this `ID`")
	addIdentityFlag(cmd)
	return onDestination(cmd, "verify", func(ctx context.Context, in invocation) error {
		r, keys, err := in.withKeys()
		if err != nil {
			return err
		}
		all, err := r.Verify(ctx, *id, keys)
		in.End()
		damaged, remedy := 0, "unum backup create, which does not build on damaged data"
		for _, s := range all {
			verdict := "ok"
			switch b := toJSON(s); {
			case b.Problem != "":
				verdict = b.Problem
				if damaged++; errs.Has(s.Problem, errs.Unauthorized) {
					remedy = "give --identity a file with all keys that you have used"
				}
			case b.Encrypted && len(keys) == 0:
				verdict = "checksums ok; not decrypted"
			case !b.Encrypted && len(keys) > 0:
				verdict = "ok, but not encrypted"
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%s: %s\n", s.ID, verdict)
		}
		if err == nil && damaged > 0 {
			err = errs.E(errs.Corrupt, "", "", "%d of %d backups cannot be restored completely", damaged, len(all)).WithRemedy("%s", remedy)
		}
		return err
	})
}
