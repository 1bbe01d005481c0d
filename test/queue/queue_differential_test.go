package queue

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// slurmCase is a script that must print the same on Slurm and on Unum. docs/internals/testing.md describes its file.
type slurmCase struct {
	name, script string
	alone, slow  bool
	passages     []string            // of the guide, which explain the known differences
	only         map[string][]string // the lines that only "slurm" or only "unum" prints
}

func readSlurmCases(t *testing.T) (cases []*slurmCase) {
	files, _ := filepath.Glob("testdata/slurm/*.cases")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, section := range strings.Split("\n"+string(text), "\n=== ")[1:] {
			head, body, _ := strings.Cut(section, "\n")
			words := strings.Fields(head)
			sc := &slurmCase{name: strings.TrimSuffix(filepath.Base(file), "cases") + words[0],
				alone: slices.Contains(words, "(alone)"), slow: slices.Contains(words, "(slow)"), only: map[string][]string{}}
			for line := range strings.Lines(body) {
				switch key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "> "); key {
				case "guide":
					sc.passages = append(sc.passages, value)
				case "slurm", "unum":
					sc.only[key] = append(sc.only[key], value)
				default:
					sc.script += line
				}
			}
			cases = append(cases, sc)
		}
	}
	return cases
}

// TestSlurmDifferencesAreInTheGuide needs no Slurm, so that an edit of the guide fails at once.
func TestSlurmDifferencesAreInTheGuide(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Queue)
	t.Parallel()
	var guide string
	for _, page := range []string{"guide/slurm.md", "guide/steps.md", "reference/slurm.md"} {
		text, err := os.ReadFile("../../docs/" + page)
		if err != nil {
			t.Fatal(err)
		}
		guide += strings.Join(strings.Fields(string(text)), " ")
	}
	cases := readSlurmCases(t)
	if len(cases) < 60 {
		t.Errorf("found only %d cases", len(cases))
	}
	for _, sc := range cases {
		if (len(sc.only) == 0) != (len(sc.passages) == 0) {
			t.Errorf("%s: a known difference needs both its lines and a passage of the guide", sc.name)
		}
		for _, passage := range sc.passages {
			if len(strings.Fields(passage)) < 4 || !strings.Contains(guide, passage) {
				t.Errorf("%s: %q is not a passage of the guide", sc.name, passage)
			}
		}
	}
}

// slurmSystems has the environment that selects each system's commands.
var slurmSystems = map[string]string{
	"slurm": "PATH=/usr/bin:/bin SLURM_CONF=/run/slurm/slurm.conf",
	"unum":  "PATH=/run/bin:/usr/bin:/bin",
}

// slurmCasesAtOnce keeps the cases within the nodes' CPUs, so that no job waits for those of another case.
const slurmCasesAtOnce = 10

// TestSameAsSlurm runs each case as an ordinary user on Unum and on Debian's Slurm, which share three nodes.
func TestSameAsSlurm(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.Queue)
	for _, program := range []string{"slurmctld", "slurmd", "slurmdbd", "munged", "mariadbd"} {
		testenv.Program(t, program)
	}
	c := slurmLab(t)
	cases := readSlurmCases(t)
	run := func(sc *slurmCase) { t.Run(sc.name, func(t *testing.T) { compareWithSlurm(c.In(t), sc) }) }
	for _, sc := range cases {
		if sc.alone {
			run(sc)
		}
	}
	var all sync.WaitGroup
	for _, sc := range cases {
		if sc.slow {
			all.Go(func() { run(sc) })
		}
	}
	slots := make(chan struct{}, slurmCasesAtOnce)
	for _, sc := range cases {
		if !sc.alone && !sc.slow {
			slots <- struct{}{}
			all.Go(func() { run(sc); <-slots })
		}
	}
	all.Wait()
}

// addAda gives a node the account ada. The node's mounts are its own, so the host's files do not change.
func addAda(c *harness.Cluster, node string) {
	c.T.Helper()
	c.Must(node, `set -e; cd /run; cp /etc/passwd /etc/group .
		echo ada:x:61001:61001::/unum/q:/bin/bash >>passwd; echo ada:x:61001: >>group
		mount --bind passwd /etc/passwd; mount --bind group /etc/group`)
}

// slurmLab sets up the same site on both systems. Their job IDs have six digits, unlike any other number that a case prints.
func slurmLab(t *testing.T) *harness.Cluster {
	c := harness.Up(t, 3, "--resources", "cpus=64,mem=64GiB,gpu=2")
	for _, n := range []string{"n1", "n2", "n3"} {
		c.InstallCommands(n)
		addAda(c, n)
		c.Must(n, "mkdir /run/slurm; cd /run/slurm; mknod gpu0 c 1 3; mknod gpu1 c 1 5; echo 'Name=gpu File=/run/slurm/gpu[0-1]' >gres.conf")
	}
	start := exec.Command("../../scripts/lab-slurm", c.Name)
	start.Stdin = strings.NewReader(`AccountingStorageType=accounting_storage/slurmdbd
AccountingStoreFlags=job_comment
AccountingStorageTRES=gres/gpu
EnforcePartLimits=ALL
FirstJobId=500000
GresTypes=gpu
KillWait=10
Licenses=matlab:1
NodeName=n1 CPUs=64 RealMemory=65536 Gres=gpu:2
NodeName=n2 CPUs=64 RealMemory=65536 Gres=gpu:2
NodeName=n3 CPUs=64 RealMemory=65536 Gres=gpu:2
PartitionName=main Nodes=n[1-3] Default=YES
PartitionName=short Nodes=n[1-2] MaxTime=30`)
	if out, err := start.CombinedOutput(); err != nil {
		t.Fatalf("starting Slurm: %v: %s", err, out)
	}
	for _, env := range slurmSystems {
		c.Must("n1", "set -e; export "+env+"; for a in lab physics; do sacctmgr -i add account $a; sacctmgr -i add user ada account=$a; done")
	}
	functions, _ := filepath.Abs("testdata/slurm/functions.bash")
	c.Must("n1", "mkdir -m 1777 /unum/q && cp "+functions+" /run")
	c.Q("n1", `scontrol create PartitionName=main Nodes=n[1-3] Default=YES
		scontrol create PartitionName=short Nodes=n[1-2] MaxTime=30
		scontrol create LicenseName=matlab Total=1
		scancel $(sbatch --parsable --hold --array=1-100000 --wrap true)`)
	return c
}

func compareWithSlurm(c *harness.Cluster, sc *slurmCase) {
	type result struct {
		system, out, errOut string
		code                int
	}
	results := make(chan result)
	for system, env := range slurmSystems {
		go func() {
			// Both directories have names of one length, because tables pad them.
			dir := fmt.Sprintf("/unum/q/%c/%s", system[0], sc.name)
			args := slices.Concat([]string{"lab", "exec", "--name", c.Name, "n1", "--"}, strings.Fields(harness.AsUser(61001)+"env -i HOME=/unum/q USER=ada "+env),
				[]string{"bash", "-c", "mkdir -p " + dir + " && cd " + dir + " && . /run/functions.bash || exit\n" + sc.script + "\nexit 0"})
			out, errOut, code := c.Unum(harness.HangLimit, args...)
			results <- result{system, normalizeSlurm(strings.ReplaceAll(out, dir[:len("/unum/q/s")], "/unum/q/-")), errOut, code}
		}()
	}
	all, common := map[string][]string{}, map[string][]string{}
	for range slurmSystems {
		r := <-results
		c.T.Logf("%s printed:\n%s\nand on standard error:\n%s", r.system, r.out, r.errOut)
		// A case that is broken on both systems would compare equal.
		if r.code != 0 || r.out == "" || r.system == "slurm" && strings.Contains(r.errOut, "command not found") {
			c.T.Errorf("the case is broken on %s, where it ended with %d", r.system, r.code)
		}
		lines := strings.Split(r.out, "\n")
		all[r.system] = slices.Clone(lines)
		for _, known := range sc.only[r.system] {
			if i := slices.Index(lines, known); i >= 0 {
				lines = slices.Delete(lines, i, i+1)
			} else {
				c.T.Errorf("%s no longer prints %q; correct the case and the guide", r.system, known)
			}
		}
		if i := slices.IndexFunc(lines, func(l string) bool { return slices.Contains(sc.only[r.system], l) }); i >= 0 {
			c.T.Errorf("%s prints %q more often than the case lists it; label the line", r.system, lines[i])
		}
		common[r.system] = lines
	}
	if !slices.Equal(common["slurm"], common["unum"]) {
		c.T.Errorf("differences that the case does not list:\n%s", lineDifferences(common["slurm"], common["unum"]))
	} else if len(sc.only) > 0 && slices.Equal(all["slurm"], all["unum"]) {
		c.T.Error("the listed difference has gone; correct the case and the guide")
	}
}

var (
	digitRun  = regexp.MustCompile(`\d+`)
	slurmTime = regexp.MustCompile(`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d`)
)

// normalizeSlurm replaces times, and numbers the job IDs in the order of their appearance. All text keeps its width.
func normalizeSlurm(out string) string {
	var ids []string
	return digitRun.ReplaceAllStringFunc(slurmTime.ReplaceAllString(out, "YYYY-MM-DDThh:mm:ss"), func(n string) string {
		if len(n) != 6 || n[:2] != "10" && n[:2] != "50" {
			return n
		}
		if !slices.Contains(ids, n) {
			ids = append(ids, n)
		}
		return fmt.Sprintf("JOB%03d", slices.Index(ids, n)+1)
	})
}

// lineDifferences lists the lines outside a longest common subsequence, in the form that a case uses.
func lineDifferences(slurm, unum []string) string {
	shared := make([][]int, len(slurm)+1) // [i][j]: the subsequence's length for slurm[i:] and unum[j:]
	for i := len(slurm); i >= 0; i-- {
		shared[i] = make([]int, len(unum)+1)
		for j := len(unum) - 1; j >= 0 && i < len(slurm); j-- {
			if shared[i][j] = max(shared[i+1][j], shared[i][j+1]); slurm[i] == unum[j] {
				shared[i][j] = shared[i+1][j+1] + 1
			}
		}
	}
	var text strings.Builder
	for i, j := 0, 0; i < len(slurm) || j < len(unum); {
		switch {
		case i < len(slurm) && j < len(unum) && slurm[i] == unum[j]:
			i, j = i+1, j+1
		case j == len(unum) || i < len(slurm) && shared[i+1][j] >= shared[i][j+1]:
			fmt.Fprintf(&text, "slurm> %s\n", slurm[i])
			i++
		default:
			fmt.Fprintf(&text, "unum> %s\n", unum[j])
			j++
		}
	}
	return text.String()
}
