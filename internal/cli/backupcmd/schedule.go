package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/backup/volumeio"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cli/schedulecmd"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/internal/job/frontend"
)

// askLimit bounds the commands that only talk to the daemon.
const askLimit = time.Minute

type scheduleFlags struct {
	policy
	spec        schedulecmd.Spec
	replace     bool
	verify      bool
	credentials dest.Credentials
	endpoint    string // of the bucket
}

func scheduleCommand() *cobra.Command {
	var f scheduleFlags
	cmd := &cobra.Command{
		Use: "schedule DEST", Short: "Back up the cluster, or verify its backups, at set times",
		Long: `Add a schedule that runs unum backup create as a queued job of root, by default every night at 03:00.
A directory belongs to this node, so the job runs only here. The credentials of a bucket and your proxy
are stored as the secret NAME.credentials, and the job runs on any node. Without a --keep flag, all
backups are kept.

With --verify, the schedule runs unum backup verify instead. It is named backup-verify and runs on
Sundays at 05:00 unless you say otherwise. It compares every stored byte with its checksum, which
needs no private key.

A failed or overdue run is a health condition. unum backup status shows the results, and
unum schedule run NAME and unum schedule remove NAME work as for any schedule.`,
		Example: "  sudo unum backup schedule /mnt/backup/unum --recipient \"$(age-keygen -y backup.key)\" --keep-daily 14\n" +
			"  sudo unum backup schedule s3://backups/unum --credentials s3.env --name offsite --when @weekly\n" +
			"  sudo unum backup schedule /mnt/backup/unum --verify",
	}
	f.addFlags(cmd)
	cmd.Flags().StringVar(&f.spec.When, "when", "0 3 * * *", "the `TIMES`: five crontab fields, or a word such as @hourly")
	cmd.Flags().StringVar(&f.spec.TZ, "tz", "", "time `ZONE`, such as Europe/Berlin (default: this machine's)")
	cmd.Flags().StringVar(&f.spec.Name, "name", "backup", "`NAME` of the schedule and its jobs")
	cmd.Flags().BoolVar(&f.replace, "replace", false, "replace the schedule of that name, if there is one")
	cmd.Flags().BoolVar(&f.verify, "verify", false, "verify the backups instead of making one")
	return onDestination(cmd, "schedule backups to", func(ctx context.Context, in invocation) error {
		if err := f.applyVerify(cmd); err != nil {
			return err
		}
		if err := cmp.Or(f.check(), needRoot("back up the cluster"), outsideCluster(in.dest)); err != nil {
			return err
		}
		if err := f.checkDestination(ctx, in); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, askLimit)
		defer cancel()
		return cmdenv.AskUntil(ctx, func(c *api.Client) error { return f.add(ctx, in, c) })
	})
}

// repository also keeps the credentials, whose file may be a pipe.
func (f *scheduleFlags) repository(in invocation) (*repo.Repository, error) {
	if filepath.IsAbs(in.dest) {
		return in.repository()
	}
	credentials, err := in.credentials()
	if err != nil {
		return nil, err
	}
	if f.credentials, err = credentials.WithProxy(); err != nil { // the job does not get this environment
		return nil, err
	}
	return in.bucket(f.credentials)
}

// applyVerify gives a schedule of verifications its own defaults, and refuses the flags of backups.
func (f *scheduleFlags) applyVerify(cmd *cobra.Command) error {
	if !f.verify {
		return nil
	}
	if !cmd.Flags().Changed("name") {
		f.spec.Name = "backup-verify"
	}
	if !cmd.Flags().Changed("when") {
		f.spec.When = "0 5 * * 0"
	}
	if args := f.args(); len(args) > 0 {
		flag, _, _ := strings.Cut(args[0], "=")
		return errs.E(errs.Invalid, "", "", "--verify and %s exclude each other", flag).WithRemedy("schedule the backups and their verification with one command each")
	}
	return nil
}

// checkDestination finds the mistakes that would otherwise show only at the first run.
func (f *scheduleFlags) checkDestination(ctx context.Context, in invocation) error {
	if filepath.IsAbs(in.dest) {
		if _, err := os.Stat(filepath.Dir(in.dest)); err != nil {
			return withRemedy(err, "mount the backup disk, or create that directory")
		}
	}
	r, err := f.repository(in)
	if err != nil {
		return err
	}
	f.endpoint = r.Endpoint()
	all, err := r.List(ctx)
	if f.verify {
		return err
	}
	if errs.Has(err, errs.NotFound) { // the first run creates the repository
		return nil
	}
	if n := len(all); n > 0 && toJSON(all[n-1]).Encrypted && len(f.recipients) == 0 {
		return errs.E(errs.Invalid, "", "", "its backups are encrypted, and these would not be").WithRemedy("add --recipient, or choose another destination")
	}
	return err
}

func (f *scheduleFlags) add(ctx context.Context, in invocation, c *api.Client) error {
	if err := volumeio.CheckDestination(ctx, c, "", in.dest, f.endpoint); err != nil {
		return err
	}
	f.spec.Dir, f.spec.Command = "/", append([]string{program(), "backup", "create", in.dest}, f.args()...)
	if f.verify { // package schedule recognizes this command
		f.spec.Command = []string{program(), "backup", "verify", in.dest}
	}
	where := "any node"
	if filepath.IsAbs(in.dest) {
		st, err := c.Node.Status(ctx, &api.StatusRequest{})
		if err != nil {
			return err
		}
		where = ids.Node(st.Node).String()
		f.spec.Flags = [][2]string{{"on", c.NodeName(ctx, ids.Node(st.Node))}}
	} else if err := f.storeCredentials(ctx, in, c); err != nil {
		return err
	}
	added, err := f.submit(ctx, in, c, false)
	if err != nil {
		return err
	}
	if len(f.recipients) == 0 && !f.verify {
		in.Notef("without --recipient, the backups are not encrypted, and lack secrets, access keys and alerts")
	}
	s := view.ToScheduleJSON(added.Schedule)
	_, err = fmt.Fprintf(in.cmd.OutOrStdout(), "schedule %s runs next at %s (%s), on %s\nto try it now: sudo unum schedule run %[1]s, then sudo unum backup status\n", s.Name, s.Next.Format(minuteFormat), s.TZ, where)
	return err
}

// program returns how a job finds this program. A name on the PATH also works where it is installed elsewhere.
func program() string {
	found, _ := exec.LookPath("unum")
	if target, err := filepath.EvalSymlinks(found); err == nil && target == frontend.Program {
		return "unum"
	}
	return frontend.Program
}

func (f *scheduleFlags) submit(ctx context.Context, in invocation, c *api.Client, dryRun bool) (*api.AddScheduleResponse, error) {
	req, err := f.spec.Request(ctx, dryRun, in.cmd.ErrOrStderr())
	if err != nil {
		return nil, err
	}
	if req.Replace = f.replace; !f.verify {
		req.Backup = api.Text(in.dest)
	}
	return c.Schedules.Add(ctx, req)
}

// storeCredentials puts a bucket's credentials into a secret, and gives that to the job.
func (f *scheduleFlags) storeCredentials(ctx context.Context, in invocation, c *api.Client) error {
	if _, err := f.submit(ctx, in, c, true); err != nil { // a refused schedule must not change the secret of an existing one
		return err
	}
	name := f.spec.Name + ".credentials"
	f.spec.Command, f.spec.Flags = append(f.spec.Command, "--credentials=/run/secrets/"+name), [][2]string{{"secret", name}}
	for _, variable := range []string{"SSL_CERT_FILE", "SSL_CERT_DIR"} { // the job must trust what the check has trusted
		if value := os.Getenv(variable); value != "" {
			f.spec.Flags = append(f.spec.Flags, [2]string{"env", variable + "=" + value})
		}
	}
	_, err := c.Secrets.Set(ctx, &api.SetSecretRequest{Name: name, Value: f.credentials.File()})
	return err
}
