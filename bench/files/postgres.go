package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	pgTransactions = 400
	pgClients      = 8     // also the database's scale, so that the clients rarely wait for each other's rows
	nobodyID       = 65534 // PostgreSQL refuses to run as root
)

var nobody = strconv.Itoa(nobodyID)

// postgres runs Debian's PostgreSQL on the database in dir/data.
type postgres struct {
	bin, dir string
	err      error // the first; nothing runs after it
}

// withPostgres mounts dir where an ordinary user can reach it, and calls use.
func withPostgres(dir string, use func(*postgres)) (err error) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pgbench") // the pattern is valid
	if len(found) == 0 {
		return errors.New("PostgreSQL is not installed: run scripts/deps rivals")
	}
	at, err := os.MkdirTemp("", "postgres")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(at)) }()
	p := postgres{bin: filepath.Dir(slices.Max(found)), dir: at}
	if err := errors.Join(os.Chmod(dir, 0o777), unix.Mount(dir, at, "", unix.MS_BIND, "")); err != nil {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	use(&p)
	return errors.Join(p.err, unix.Unmount(at, unix.MNT_DETACH))
}

// run runs a command as nobody, and returns its output.
func (p *postgres) run(command ...string) string {
	if p.err != nil {
		return ""
	}
	c := exec.Command("setpriv", append([]string{"--reuid", nobody, "--regid", nobody, "--clear-groups"}, command...)...)
	c.Dir = p.dir
	c.Env = []string{"PATH=" + p.bin + ":/usr/bin", "LC_ALL=C", "PGDATA=" + p.dir + "/data", "PGHOST=@" + filepath.Base(p.dir), "PGUSER=bench", "PGDATABASE=postgres"}
	out, err := c.CombinedOutput()
	if err != nil {
		p.err = fmt.Errorf("%s: %w: %s", strings.Join(command, " "), err, out)
	}
	return string(out)
}

// serve runs the server during use. It has its default settings, except that it listens only on an abstract socket.
func (p *postgres) serve(use func()) {
	p.run("pg_ctl", "start", "-l", "log", "-o", "-c listen_addresses= -k @"+filepath.Base(p.dir))
	if p.err != nil {
		return
	}
	use()
	stop := postgres{bin: p.bin, dir: p.dir}
	stop.run("pg_ctl", "stop")
	p.err = errors.Join(p.err, stop.err)
}

// makeDatabase creates the archive of a database with pgbench's tables. The templates would triple its files.
func (b *bench) makeDatabase(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return withPostgres(dir, func(p *postgres) {
		p.run("initdb", "--no-sync", "-U", "bench")
		p.serve(func() {
			p.run("psql", "-c", "update pg_database set datistemplate = false", "-c", "drop database template0", "-c", "drop database template1")
			p.run("pgbench", "--initialize", "--scale", strconv.Itoa(pgClients))
		})
		p.run("tar", "cf", "data.tar", "data")
	})
}

// pgbench times the standard transaction with one client and with eight. All turns share a database, which the first unpacks.
func (b *bench) pgbench() {
	template := filepath.Join(b.input, "postgres")
	if _, err := os.Stat(template); err != nil {
		b.err = b.makeDatabase(template)
	}
	if b.dir = filepath.Join(filepath.Dir(b.dir), "postgres"); os.Mkdir(b.dir, 0o755) == nil {
		b.untimed(b.sh("tar", "xf", filepath.Join(template, "data.tar"), "--numeric-owner"))
	}
	measure := func(p *postgres, workload string, clients int) {
		b.rest()
		if out := p.run("pgbench", "--no-vacuum", "--transactions", strconv.Itoa(pgTransactions), "--client", strconv.Itoa(clients)); p.err == nil {
			b.reportRate(workload, out)
		}
	}
	b.untimed(func(dir string) error {
		return withPostgres(dir, func(p *postgres) {
			p.serve(func() {
				measure(p, "pgbench", 1)
				measure(p, "pgbench-clients", pgClients)
				p.err = errors.Join(p.err, b.err)
			})
		})
	})
}

// reportRate reports the time for one transaction, from the output of pgbench.
func (b *bench) reportRate(workload, out string) {
	if m := regexp.MustCompile(`(?m)^tps = (\S+)`).FindStringSubmatch(out); m != nil {
		rate, err := strconv.ParseFloat(m[1], 64)
		b.err = errors.Join(b.err, err)
		b.report(workload, 1/rate)
	} else if b.err == nil {
		b.err = fmt.Errorf("pgbench reports no rate: %s", out)
	}
}
