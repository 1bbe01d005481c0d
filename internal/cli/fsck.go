package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
)

// fsckCodes are what a fault of each state adds to the exit code, as with other programs of the name.
var fsckCodes = map[string]int{"mended": 1, "left": 4, "unknown": 8}

// fsckJSON is what unum fsck --json prints.
type fsckJSON struct {
	Volumes []fsckVolume `json:"volumes"`
	Faults  []fsckFault  `json:"faults"`
}

type fsckVolume struct {
	Name   string `json:"name"`
	Files  uint64 `json:"files"`            // and directories
	Copies uint64 `json:"copies"`           // of their content that were found
	Shards uint64 `json:"shards,omitempty"` // likewise
	Coming uint64 `json:"coming"`           // that nodes are fetching
	More   uint64 `json:"more"`             // faults that are not listed
}

type fsckFault struct {
	State    string `json:"state"` // left, mended, unknown
	Volume   string `json:"volume,omitempty"`
	Snapshot string `json:"snapshot,omitempty"`
	Path     string `json:"path,omitempty"`
	Inode    uint64 `json:"inode,omitempty"`
	Text     string `json:"text"`
	Remedy   string `json:"remedy,omitempty"`
}

func fsckCommand() *cobra.Command {
	var asJSON bool
	var req api.CheckRequest
	cmd := &cobra.Command{
		Use: "fsck [VOLUME...]", Short: "Check the shared file system while it is in use",
		Long: `Check the shared file system, or the named volumes, while it is in use. The command needs
an administrator. It checks that each storage node's metadata is consistent, and that every block
of content, including that of snapshots, is on all nodes that should store it. Small files may be
stored with the metadata, in every replica, and then have no blocks. Each problem is reported
with its file and a remedy. Data that is being written or copied is not reported.

By default the command only asks whether each copy exists. --read reads every copy and the
metadata of snapshots, which can take a long time. As with any read, a damaged copy is replaced.
--repair makes nodes fetch the copies that they lack. The same applies to the shards of an
erasure-coded volume, where --read also decodes each block and compares every shard with it.

The exit code is 0 if nothing is wrong. Otherwise it is the sum of 1 if something was repaired,
4 if problems remain, and 8 if a node did not answer.`,
		Example: "  sudo unum fsck\n  sudo unum fsck --repair src\n  sudo unum fsck --read --json",
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Volumes = args
			out := fsckJSON{Volumes: []fsckVolume{}, Faults: []fsckFault{}}
			exit := 0
			clear := func() {}
			if term.IsTerminal(int(os.Stderr.Fd())) {
				clear = func() { fmt.Fprint(os.Stderr, "\r\033[K") }
			}
			err := cmdenv.Connect(cmd.Context(), func(c *api.Client) error {
				s, err := c.Volumes.Check(cmd.Context(), &req)
				for err == nil {
					var m *api.CheckResponse
					if m, err = s.Recv(); err != nil {
						break
					}
					clear()
					switch {
					case m.Fault != nil:
						f := fsckFault{m.Fault.State, m.Fault.Volume, m.Fault.Snapshot, string(m.Fault.Path), m.Fault.Inode, m.Fault.Text, m.Fault.Remedy}
						exit |= fsckCodes[f.State]
						if out.Faults = append(out.Faults, f); !asJSON {
							fmt.Println(strings.Map(func(r rune) rune {
								if !unicode.IsPrint(r) { // it would do something to a terminal
									return '?'
								}
								return r
							}, f.Text))
							if f.Remedy != "" {
								fmt.Printf("  try: %s\n", f.Remedy)
							}
						}
					case m.Volume != nil:
						v := fsckVolume{m.Volume.Name, m.Volume.Files, m.Volume.Copies, m.Volume.Shards, m.Volume.Coming, m.Volume.More}
						if v.More > 0 {
							exit |= fsckCodes["left"]
						}
						if out.Volumes = append(out.Volumes, v); !asJSON {
							fmt.Println(v)
						}
					case m.Doing != "" && term.IsTerminal(int(os.Stderr.Fd())):
						fmt.Fprint(os.Stderr, m.Doing)
					}
				}
				if errors.Is(err, io.EOF) {
					return nil
				}
				return err
			})
			clear()
			if err != nil {
				return cmdenv.Unentitled(os.Geteuid(), err)
			}
			if asJSON {
				if err := cmdenv.JSON(os.Stdout, out); err != nil {
					return err
				}
			} else if exit == 0 && len(out.Faults) == 0 {
				fmt.Println("nothing is wrong")
			}
			if exit != 0 {
				return cmdenv.Code(exit)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&req.Read, "read", false, "read every copy of the content, and the metadata of snapshots")
	cmd.Flags().BoolVar(&req.Repair, "repair", false, "make nodes fetch the copies that they lack")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// String is what people read when a volume is checked.
func (v fsckVolume) String() string {
	s := fmt.Sprintf("volume %s is checked: %s", v.Name, many(v.Files, "file or directory", "files and directories"))
	if v.Copies > 0 || v.Coming > 0 && v.Shards == 0 { // small files lie with the names, and have no blocks
		s += ", " + many(v.Copies, "copy of a block", "copies of blocks")
	}
	if v.Shards > 0 {
		s += ", " + many(v.Shards, "shard", "shards")
	}
	if v.Coming > 0 {
		s += fmt.Sprintf("; %d more are being fetched", v.Coming)
	}
	if v.More > 0 {
		s += fmt.Sprintf("; %d more faults are not listed", v.More)
	}
	return s
}
