package vmcmd

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/servicecmd"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/vmapi"
)

// fromPool is the value of --net without an address.
const fromPool = "pool"

func createCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "create NAME --disk FILE", Short: "Create a virtual machine and boot it", Args: cobra.ExactArgs(1), ValidArgsFunction: cobra.NoFileCompletions,
		Long: `Create an x86-64 virtual machine and boot it from a raw or qcow2 image in /unum, which the guest changes in place.
A guest with cloud-init gets its host name, the SSH keys and, with --net, its address.`,
		Example: "  unum vm create dev --disk /unum/dev.qcow2 --cpus 2 --mem 2G --ssh-key ~/.ssh/id_ed25519.pub --port 2222:22\n" +
			"  unum vm create desk --disk /unum/empty.img --cdrom /unum/installer.iso --firmware uefi\n" +
			"  sudo unum vm create nas --disk /unum/nas.img --net=192.168.1.50"}
	var grace time.Duration
	f := cmd.Flags()
	disks := f.StringArray("disk", nil, "an image `FILE`; the guest boots from the first (repeatable)")
	cdroms := f.StringArray("cdrom", nil, "an ISO `FILE`, which boots if the first disk does not (up to two)")
	firmware := f.String("firmware", "", "bios or uefi (default: bios, unless the first disk needs uefi)")
	boot := f.String("boot", "disk", bootUsage)
	format := f.String("format", "", "the disks' format, raw or qcow2 (default: detected once, now)")
	cpus := f.Uint32("cpus", 1, "the number `N` of virtual processors")
	memory := units.Size(1 << 30)
	f.Var(&memory, "mem", "the guest's memory")
	keyFiles := f.StringArray("ssh-key", nil, "a `FILE` of public keys for the guest's default user (repeatable)")
	ports := f.StringArray("port", nil, "forward `PUBLIC:PORT` from every node to the guest (repeatable)")
	address := f.String("net", "", "give the guest its own `IP` address on the LAN, which keeps its connections through moves (administrators)")
	f.Lookup("net").NoOptDefVal = fromPool
	f.Var(units.DurationFlag(&grace, vmapi.DefaultGrace), "grace", "how long the guest may take to shut down")
	var wait patience.Choice
	f.Var(&wait, "patience", "wait this long for an unresponsive node before the guest boots elsewhere (default: a minute)")
	asJSON := f.Bool("json", false, "as JSON")
	cmd.RunE = withDaemon(func(cmd *cobra.Command, c *api.Client, name string) (err error) {
		req := &api.CreateVMRequest{Name: name, Format: api.Text(*format), Cpus: *cpus, Memory: uint64(memory), Lan: f.Changed("net"), Grace: durationpb.New(grace),
			Patience: api.FromPatience(wait), Firmware: api.Text(*firmware), Boot: api.Text(*boot)}
		if req.Lan && *address == "" {
			return errs.E(errs.Invalid, "", "--net", "want --net=IP, or --net alone for an address of the pool")
		} else if *address != fromPool {
			req.Address = api.Text(*address)
		}
		if req.Ports, err = servicecmd.ParsePorts(*ports); err != nil {
			return err
		}
		paths, err := resolveAll("--disk", *disks)
		if err != nil {
			return err
		} else if len(paths) == 0 {
			return errs.E(errs.Invalid, "", "--disk", "a virtual machine needs a disk image in /unum").WithRemedy("truncate -s 20G FILE makes an empty one")
		}
		req.Disk, req.MoreDisks = paths[0], paths[1:]
		if req.Cdroms, err = resolveAll("--cdrom", *cdroms); err != nil {
			return err
		}
		for _, path := range *keyFiles {
			keys, err := readKeys(path)
			if err != nil {
				return errs.Wrap(err, "--ssh-key", path)
			}
			req.SshKeys = append(req.SshKeys, keys...)
		}
		p, err := c.VMs.Create(cmd.Context(), req)
		if err != nil {
			return err
		}
		return printStarted(cmd, p, *asJSON)
	})
	return cmd
}

const bootUsage = "what the firmware tries first, disk or cdrom"

// resolveAll resolves the values of a flag.
func resolveAll(flag string, paths []string) (resolved [][]byte, _ error) {
	for _, path := range paths {
		r, err := resolve(path)
		if err != nil {
			return nil, errs.Wrap(err, "", flag)
		}
		resolved = append(resolved, r)
	}
	return resolved, nil
}

// resolve returns the absolute path of a file, without symbolic links.
func resolve(path string) ([]byte, error) {
	if path == "" {
		return nil, errs.E(errs.Invalid, "", "", "the file's name is empty")
	}
	if !filepath.IsAbs(path) {
		dir, err := os.Getwd()
		if err != nil {
			return nil, err
		}
		path = dir + "/" + path // Join would resolve ".." before the links
	}
	path, err := filepath.EvalSymlinks(path)
	return []byte(path), err
}

// maxKeyFile bounds a file of public keys, in bytes. It holds some forty long ones.
const maxKeyFile = 32 << 10

func readKeys(path string) ([]string, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return parseKeys(f)
}

// parseKeys returns the public keys in OpenSSH's format, without their comments. Its errors quote nothing, because
// the file may hold a private key.
func parseKeys(r io.Reader) (keys []string, _ error) {
	text, err := io.ReadAll(io.LimitReader(textfile.NewReader(r), maxKeyFile+1))
	switch {
	case err != nil:
		return nil, err
	case len(text) > maxKeyFile:
		return nil, errs.E(errs.TooLarge, "", "", "the file is larger than %d KiB", maxKeyFile>>10)
	case bytes.Contains(text, []byte("PRIVATE KEY-----")):
		return nil, errs.E(errs.Invalid, "", "", "this is a private key; give the file that ends in .pub")
	}
	for i, line := range strings.Split(string(text), "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || words[0][0] == '#' {
			continue
		}
		if len(words) < 2 || !isKey(words[0], words[1]) {
			return nil, errs.E(errs.Invalid, "", "", "line %d is not a public key of the form ssh-ed25519 AAAA...", i+1)
		}
		keys = append(keys, api.Text(words[0]+" "+words[1]))
	}
	if len(keys) == 0 {
		return nil, errs.E(errs.Invalid, "", "", "the file holds no key")
	}
	return keys, nil
}

// isKey reports whether an encoded key is a whole number of strings (RFC 4253), of which the first is its type.
func isKey(kind, encoded string) bool {
	blob, err := base64.StdEncoding.DecodeString(encoded)
	var parts []string
	for len(blob) >= 4 && int(binary.BigEndian.Uint32(blob)) <= len(blob)-4 {
		end := 4 + binary.BigEndian.Uint32(blob)
		parts, blob = append(parts, string(blob[4:end])), blob[end:]
	}
	return err == nil && len(blob) == 0 && len(parts) > 1 && parts[0] == kind
}
