// Command unum-core is the core that make build embeds in cmd/unum: the daemon and every
// subcommand except run and sh.
package main

import "github.com/unum-os/unum/internal/cli"

func main() { cli.Main() }
