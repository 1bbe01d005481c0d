package backupcmd

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/backup/repo"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// maxKeyFile bounds a file of credentials or private keys, in bytes.
const maxKeyFile = 1 << 20

// invocation is one run of a subcommand on a destination.
type invocation struct {
	cmd  *cobra.Command
	dest string // normalized
	*meter
}

// onDestination completes a subcommand whose argument is DEST. op begins its error messages.
func onDestination(cmd *cobra.Command, op string, run func(context.Context, invocation) error) *cobra.Command {
	cmd.Args, cmd.PreRunE = cobra.ExactArgs(1), noEmptyFlags
	cmd.Flags().String("credentials", "", "read the bucket's AWS_* variables from this `FILE`")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		address, err := normalize(args[0])
		if err != nil {
			return err
		}
		in := invocation{cmd, address, newMeter(cmd.ErrOrStderr())}
		defer in.End()
		return errs.Wrap(run(cmd.Context(), in), op, address)
	}
	return cmd
}

// normalize returns the one spelling of a destination: an absolute path, or s3://BUCKET/PREFIX.
func normalize(address string) (string, error) {
	if first, _, _ := strings.Cut(address, "/"); address != "" && !strings.Contains(first, ":") {
		return filepath.Abs(address)
	}
	_, _, err := dest.SplitAddress(address) // also refuses HOST:PATH, which would be a local directory
	return strings.TrimRight(address, "/"), err
}

// outsideCluster refuses a directory that would be lost with the cluster. It need not exist yet.
func outsideCluster(address string) error {
	if !filepath.IsAbs(address) {
		return nil
	}
	var st unix.Stat_t
	for unix.Stat(address, &st) != nil && address != "/" {
		address = filepath.Dir(address)
	}
	mounts, err := procinfo.Mounts(procinfo.OwnMounts)
	for _, m := range mounts {
		if m.FSType == "fuse.unum" && unix.Mkdev(uint32(m.Major), uint32(m.Minor)) == st.Dev {
			return errs.E(errs.Invalid, "", "", "it is inside the shared file system, so it would be lost with the cluster").WithRemedy("choose another disk, or a bucket")
		}
	}
	return err
}

func (in invocation) repository() (*repo.Repository, error) {
	if filepath.IsAbs(in.dest) {
		return repo.New(dest.NewDir(disk.Real, in.dest), in.meter), nil
	}
	credentials, err := in.credentials()
	if err != nil {
		return nil, err
	}
	return in.bucket(credentials)
}

func (in invocation) credentials() (dest.Credentials, error) {
	c := dest.CredentialsFrom(os.Getenv)
	err := readKeyFile(in.cmd, "credentials", &c, dest.ParseCredentials)
	return c, err
}

func (in invocation) bucket(c dest.Credentials) (*repo.Repository, error) {
	bucket, err := dest.NewBucket(in.dest, c)
	if err != nil {
		return nil, err
	}
	// These commands run from schedules, where a lost uplink must not cost that night's run.
	bucket.Notef, bucket.Unattended = in.Notef, slices.Contains([]string{"create", "verify", "prune"}, in.cmd.Name())
	return repo.New(bucket, in.meter), nil
}

// withKeys returns the repository and the private keys of --identity.
func (in invocation) withKeys() (r *repo.Repository, keys repo.Identities, err error) {
	if err := readKeyFile(in.cmd, "identity", &keys, repo.ParseIdentities); err != nil {
		return nil, nil, err
	}
	r, err = in.repository()
	return r, keys, err
}

// readKeyFile parses the file that a flag names, if it is set. Errors omit the name, which may be the key itself.
func readKeyFile[T any](cmd *cobra.Command, flag string, into *T, parse func(string) (T, error)) error {
	name, op := cmd.Flag(flag).Value.String(), "read the file of --"+flag
	if name == "" {
		return nil
	}
	f, err := os.Open(name)
	if err != nil {
		return errs.Wrap(errors.Unwrap(err), op, "")
	}
	defer f.Close()
	defer context.AfterFunc(cmd.Context(), func() { f.Close() })() // it may be a terminal or a pipe
	text, err := io.ReadAll(textfile.NewReader(io.LimitReader(f, maxKeyFile)))
	if err == nil {
		*into, err = parse(string(text))
	}
	return errs.Wrap(err, op, "")
}
