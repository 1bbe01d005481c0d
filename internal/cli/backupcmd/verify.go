package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// reportLimit bounds the report of a verification. It outlasts an election.
const reportLimit = 20 * time.Second

func addIdentityFlag(cmd *cobra.Command) {
	cmd.Flags().String("identity", "", "decrypt with the age private keys in this `FILE`")
}

func verifyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "verify DEST", Short: "Read backups and check every byte",
		Long: `Read all backups, or one, and fail if any is damaged. The next backup then stores the affected
volumes in full. Without --identity, encrypted parts are only compared with their checksums, which
shows decay but not whether your key opens them.

The command needs no cluster. On a node of the cluster that backs up to DEST, it records its result
for unum backup status and the health conditions. unum backup schedule --verify runs it regularly.`,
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
		if report := verificationReport(in.dest, *id, len(keys) > 0, all, err, ctx.Err() != nil); report != nil {
			defer in.reportVerification(ctx, report) // after the results are printed
		}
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

// verificationReport returns what the cluster should record of a verification that ended with err, or nil. A wrong key,
// a wrong ID and an interruption say nothing about the backups, so such a run is reported only if it has found damage.
func verificationReport(to, id string, withKeys bool, all []repo.Status, err error, interrupted bool) *api.ReportVerificationRequest {
	r := &api.ReportVerificationRequest{Destination: api.Text(to), Id: api.Text(id)}
	inconclusive := err != nil && (interrupted || id != "")
	for _, s := range all {
		if errs.Has(s.Problem, errs.Unauthorized) {
			inconclusive, err = true, cmp.Or(err, s.Problem)
		} else if s.Problem != nil {
			r.Damaged = append(r.Damaged, s.ID)
		}
		r.ChecksumsOnly = r.ChecksumsOnly || !withKeys && s.Manifest != nil && s.Manifest.Encrypted()
	}
	if inconclusive && len(r.Damaged) == 0 {
		return nil
	}
	if err != nil {
		r.Error = api.Text(errs.Line(err))
	}
	return r
}

// reportVerification records a result in this machine's cluster, if there is one, even if ctx has ended.
func (in invocation) reportVerification(ctx context.Context, r *api.ReportVerificationRequest) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reportLimit)
	defer cancel()
	_ = cmdenv.Connect(ctx, func(c *api.Client) error { // a verification needs no daemon
		_, err := c.Backups.ReportVerification(ctx, r)
		if err != nil && (len(r.Damaged) > 0 || !errs.Has(err, errs.NotFound)) { // an intact copy elsewhere needs no record
			in.Notef("the cluster has not recorded this verification: %s", errs.Line(err))
		}
		return nil
	})
}
