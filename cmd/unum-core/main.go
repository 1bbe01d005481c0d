// Command unum-core is the core that make build embeds in cmd/unum: the daemon and every
// subcommand except run and sh. It carries cmd/unum-slurm, which its daemon hands out.
package main

import (
	"embed"
	"io/fs"

	"github.com/unum-os/unum/internal/cli"
	"github.com/unum-os/unum/internal/control/socket"
)

//go:embed all:slurm
var files embed.FS

func main() {
	socket.OpenSlurm = func() (fs.File, error) { return files.Open("slurm/unum-slurm") }
	cli.Main()
}
