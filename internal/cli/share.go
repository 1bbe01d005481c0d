package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

func shareCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "share",
		Short: "Export directories over NFS, S3 and WebDAV",
		Long: `Export directories of the shared file system to machines that do not run Unum. The storage nodes
serve a share, and check the permissions of each file as they do for local programs.`,
		Example: "  unum share add photos /unum/photos --nfs --allow 192.168.1.0/24\n  unum share add backup /unum/backup --s3\n  unum share list",
	}
	root.AddCommand(shareAdd(), shareSet(), shareList(), shareRemove(), shareCertificate())
	return root
}

func shareAdd() *cobra.Command {
	var s shareSettings
	var asJSON bool
	cmd := &cobra.Command{
		Use: "add NAME PATH", Short: "Export a directory", Args: cobra.ExactArgs(2),
		Long: `Export the directory PATH, wait until it is served, and print what to type on a client. NAME is
the NFS export, the S3 bucket and the WebDAV folder. It has 3 to 63 lower-case letters, digits,
dashes and dots. The command needs an administrator on a server node.

NFS believes the user IDs that a client sends, so it needs --allow. S3 and WebDAV use TLS, and
each user needs an access key from unum key create. With --public, reading needs none.

Every storage node serves the share on its own addresses. With --address, one node at a time
serves it on that address, and another takes over if it fails.`,
		Example: "  unum share add photos /unum/photos --nfs --allow 192.168.1.0/24\n  unum share add docs . --s3 --webdav --read-only\n" +
			"  unum share add vms /unum/vms --nfs --allow 10.0.0.7 --no-root-squash --address 10.0.0.50",
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := s.finish(args[0]); err != nil {
				return errs.Wrap(err, "add share", seen(args[0]))
			}
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				path, err := sharedPath(ctx, c, args[1])
				if err != nil {
					return errs.Wrap(err, "add share", seen(args[0]))
				}
				s.Path = []byte(path)
				r, err := c.Shares.Add(ctx, &api.AddShareRequest{Share: &s.Share})
				if err != nil {
					return err
				}
				warnOfShare(r.Share)
				if asJSON {
					return cmdenv.JSON(os.Stdout, view.ToShareJSON(r.Share))
				}
				fmt.Print(view.ShareInstructions(r.Share))
				return nil
			})
		},
	}
	s.addTo(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the share as JSON")
	return cmd
}

// sharedPath resolves a path that a user has typed, and expresses it below the daemon's mount point if it is there.
func sharedPath(ctx context.Context, c *api.Client, typed string) (string, error) {
	if typed == "" {
		return "", errs.E(errs.Invalid, "", "", "the path is empty")
	}
	volumes, err := c.Volumes.List(ctx, &api.ListVolumesRequest{First: new(uint32(0)), Brief: true}) // first: without a quorum, the lookups below would hang
	if err != nil {
		return "", err
	}
	path := typed
	if !filepath.IsAbs(path) {
		cwd, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = cwd + "/" + path // filepath.Join would apply .. before symbolic links
	}
	path, err = filepath.EvalSymlinks(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", errs.E(errs.NotFound, "", "", "%s does not exist", seen(typed)).WithRemedy("create the directory first")
	} else if err != nil {
		return "", errs.Wrap(err, "find", seen(typed))
	}
	mount := string(volumes.Volumes[0].Mount) // of the root volume; the setting may lead through a symbolic link
	if real, err := filepath.EvalSymlinks(mount); err == nil {
		if rest, ok := strings.CutPrefix(path+"/", real+"/"); ok {
			path = filepath.Join(mount, rest)
		}
	}
	return path, nil
}

func warnOfShare(s *api.Share) {
	for _, p := range s.Problems {
		fmt.Fprintf(os.Stderr, "unum: share %s: %s\n", s.Name, printable.String(p))
	}
}

func shareList() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list [NAME]", Short: "List the shares, or show how to use one", Args: cobra.MaximumNArgs(1), ValidArgsFunction: shareNames,
		Long: `List the shares and the nodes that serve them now. With NAME, print what to type on a client of
that share. Problems go to standard error.`,
		Example: "  unum share list\n  unum share list photos\n  unum share list --json",
		RunE: func(cmd *cobra.Command, args []string) error {
			var shares []*api.Share
			if err := cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Shares.List(ctx, &api.ListSharesRequest{})
				for _, s := range r.GetShares() {
					if len(args) == 0 || s.Name == args[0] {
						shares = append(shares, s)
					}
				}
				return err
			}); err != nil {
				return err
			}
			if len(args) > 0 && len(shares) == 0 {
				return errs.E(errs.NotFound, "show share", seen(args[0]), "there is no such share").WithRemedy("unum share list")
			}
			list := []view.ShareJSON{}
			for _, s := range shares {
				list = append(list, view.ToShareJSON(s))
				if !asJSON {
					warnOfShare(s)
				}
			}
			switch {
			case asJSON:
				return cmdenv.JSON(os.Stdout, list)
			case len(args) > 0:
				fmt.Print(view.ShareInstructions(shares[0]))
				return nil
			}
			return shareTable(list)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func shareTable(list []view.ShareJSON) error {
	w := table.New(os.Stdout)
	fmt.Fprintln(w, "SHARE\tPATH\tPROTOCOLS\tOPTIONS\tALLOW\tADDRESS\tSERVED BY")
	words := func(ws []string, none string) string { return cmp.Or(strings.Join(ws, ","), none) }
	for _, s := range list {
		var nodes []string
		for _, x := range s.Servers {
			nodes = append(nodes, x.Node)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", s.Name, seen(s.Path), words(s.Protocols, "-"), words(s.Options(), "-"),
			words(s.Allow, "all"), cmp.Or(s.Address, "-"), words(nodes, "-"))
	}
	return w.Flush()
}

// shareNames offers the shares for completion.
var shareNames = cmdenv.Complete(func(ctx context.Context, c *api.Client) (out []cobra.Completion, err error) {
	r, err := c.Shares.List(ctx, &api.ListSharesRequest{})
	for _, s := range r.GetShares() {
		out = append(out, s.Name)
	}
	return out, err
})

func shareRemove() *cobra.Command {
	return &cobra.Command{
		Use: "remove NAME", Short: "Stop exporting a directory", Args: cobra.ExactArgs(1), ValidArgsFunction: shareNames,
		Long: `Stop exporting a directory. Its files stay. Transfers in progress fail, and NFS clients lose their
locks and must mount again even if you add a share with the same name. Keys that are limited to
this share are revoked. The command needs an administrator on a server node.`,
		Example: "  unum share remove photos",
		RunE: func(cmd *cobra.Command, args []string) error {
			return cmdenv.AskLong(cmd, func(ctx context.Context, c *api.Client) error {
				_, err := c.Shares.Remove(ctx, &api.RemoveShareRequest{Name: api.Text(args[0])})
				return err
			})
		},
	}
}

func shareCertificate() *cobra.Command {
	return &cobra.Command{
		Use: "certificate", Short: "Print the certificate that S3 and WebDAV clients must trust", Args: cobra.NoArgs,
		Long: `Print the certificate authority that signs the nodes' certificates for S3 and WebDAV, in PEM format.
It is the same on all nodes, does not change, and is not secret. Clients do not need it for a node
that has its own certificate (the setting tls-cert).`,
		Example: "  unum share certificate > unum-ca.pem",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cmdenv.Ask(cmd, func(ctx context.Context, c *api.Client) error {
				r, err := c.Shares.Certificate(ctx, &api.ShareCertificateRequest{})
				if err == nil {
					_, err = fmt.Print(r.Pem)
				}
				return err
			})
		},
	}
}
