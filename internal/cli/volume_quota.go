package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/auth/passwd"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/quota"
)

// quotaValue is a flag that takes a size or a number, none, or default.
type quotaValue struct {
	files bool
	value *uint64 // nil: the flag was not given; 0: default
}

func (q *quotaValue) String() string {
	switch {
	case q.value == nil:
		return ""
	case *q.value == 0:
		return "default"
	case *q.value == quota.Unlimited:
		return "none"
	case q.files:
		return strconv.FormatUint(*q.value, 10)
	}
	return units.Size(*q.value).String()
}

func (q *quotaValue) Type() string {
	if q.files {
		return "NUMBER"
	}
	return "SIZE"
}

func (q *quotaValue) Set(text string) (err error) {
	var n uint64
	switch text = strings.TrimSpace(text); {
	case strings.EqualFold(text, "none"):
		n = quota.Unlimited
	case strings.EqualFold(text, "default"):
	case !q.files:
		n, err = units.ParsePositiveSize(text)
	default:
		if n, err = strconv.ParseUint(text, 10, 62); err != nil || n == 0 {
			err = errs.E(errs.Invalid, "", "", "use a positive whole number such as 100000, or none")
		}
	}
	q.value = &n
	return err
}

// oneUser is a flag that takes one user. It refuses a second, which would silently replace the first.
type oneUser string

func (u *oneUser) String() string { return string(*u) }
func (u *oneUser) Type() string   { return "USER" }

func (u *oneUser) Set(name string) error {
	if *u != "" && string(*u) != name {
		return errs.E(errs.Invalid, "", "", "it takes one user; run the command once for each")
	}
	*u = oneUser(name)
	return nil
}

// quotaFlags are the flags of unum volume set for files and users.
type quotaFlags struct {
	files, userBytes, userFiles quotaValue
	user                        oneUser
}

func (q *quotaFlags) add(cmd *cobra.Command) {
	q.files.files, q.userFiles.files = true, true
	cmd.Flags().Var(&q.files, "file-quota", "the maximum number of files and directories, or none")
	cmd.Flags().Var(&q.userBytes, "user-quota", "the maximum total size of each user's files, or none")
	cmd.Flags().Var(&q.userFiles, "user-file-quota", "the maximum number of each user's files and directories, or none")
	cmd.Flags().Var(&q.user, "user", "set the user quotas for this `USER` only; the value default removes the exception")
}

// fill completes a request, and reports whether any of the flags was given.
func (q *quotaFlags) fill(cmd *cobra.Command, req *api.SetVolumeRequest) (given bool, err error) {
	req.FileQuota, req.UserQuota, req.UserFileQuota = q.files.value, q.userBytes.value, q.userFiles.value
	perUser := req.UserQuota != nil || req.UserFileQuota != nil
	if cmd.Flags().Changed("user") {
		if !perUser || req.Quota != nil || req.FileQuota != nil {
			return false, errs.E(errs.Invalid, "set volume", req.Name, "--user needs --user-quota or --user-file-quota; --quota and --file-quota limit the whole volume")
		}
		req.Uid, err = quotaUser(string(q.user))
	}
	return perUser || req.FileQuota != nil, err
}

// quotaUser returns the local UID of a user's name or number.
func quotaUser(name string) (*uint32, error) {
	number := name
	if u, err := passwd.ByName(name); err == nil {
		number = u.Uid
	}
	uid, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return nil, errs.E(errs.NotFound, "", "", "user %q has no account on this machine", name).WithRemedy("give a user's name or number")
	}
	return new(uint32(uid)), nil
}

// usageJSON is a line of unum volume quota. A missing quota means none.
type usageJSON struct {
	User      string  `json:"user,omitempty"`
	UID       *uint32 `json:"uid,omitempty"`
	Bytes     uint64  `json:"bytes"`
	Files     uint64  `json:"files"`
	Quota     uint64  `json:"quota,omitempty"`
	FileQuota uint64  `json:"file_quota,omitempty"`
}

type quotasJSON struct {
	Volume string `json:"volume"`
	usageJSON
	UserQuota     uint64      `json:"user_quota,omitempty"`
	UserFileQuota uint64      `json:"user_file_quota,omitempty"`
	Users         []usageJSON `json:"users"`
}

func volumeQuota() *cobra.Command {
	var asJSON bool
	var user oneUser
	cmd := &cobra.Command{
		Use: "quota VOLUME", Short: "Show the usage and quotas of a volume and its users", Args: cobra.ExactArgs(1),
		Long: `Show how much a volume holds, how much of it each user owns, and the quotas. An administrator
sees all users, and others see themselves. The line (default) has the quotas of users who have
none of their own. Change the quotas with unum volume set.`,
		Example: "  unum volume quota home\n  unum volume quota home --user ana --json",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			req := &api.QuotaRequest{Volume: args[0]}
			if cmd.Flags().Changed("user") {
				if req.Uid, err = quotaUser(string(user)); err != nil {
					return err
				}
			}
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Volumes.Quota(ctx, req)
				if err != nil {
					return err
				}
				v := r.Volume
				j := quotasJSON{v.Name, usageJSON{Bytes: v.Bytes, Files: v.Files, Quota: v.Quota, FileQuota: v.FileQuota}, v.UserQuota, v.UserFileQuota, []usageJSON{}}
				for _, u := range r.Users {
					j.Users = append(j.Users, usageJSON{u.User, &u.Uid, u.Bytes, u.Files, u.Quota, u.FileQuota})
				}
				if asJSON {
					return cmdenv.JSON(os.Stdout, j)
				}
				return printQuotas(j)
			})
		},
	}
	cmd.Flags().Var(&user, "user", "show only this `USER`")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func printQuotas(j quotasJSON) error {
	w := table.New(os.Stdout)
	line := func(who, size, files string, bytesQuota, fileQuota uint64) {
		limits := [2]string{"-", "-"}
		if bytesQuota != 0 {
			limits[0] = units.Bytes(bytesQuota)
		}
		if fileQuota != 0 {
			limits[1] = fmt.Sprint(fileQuota)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", who, size, limits[0], files, limits[1])
	}
	fmt.Fprintln(w, "USER\tSIZE\tQUOTA\tFILES\tFILE QUOTA")
	line("(volume)", units.Bytes(j.Bytes), fmt.Sprint(j.Files), j.Quota, j.FileQuota)
	line("(default)", "-", "-", j.UserQuota, j.UserFileQuota)
	for _, u := range j.Users {
		line(cmp.Or(seen(u.User), fmt.Sprint(*u.UID)), units.Bytes(u.Bytes), fmt.Sprint(u.Files), u.Quota, u.FileQuota)
	}
	return w.Flush()
}
