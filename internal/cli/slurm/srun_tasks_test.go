package slurm

import (
	"os"
	"testing"
)

func TestMultiProg(t *testing.T) {
	j := newTestJob(t)
	expect := func(text, line string, code int, want string) {
		t.Helper()
		os.WriteFile(j.dir+"/conf", []byte(text), 0o600)
		j.expect(j.command("srun -l --multi-prog "+line, ""), code, want)
	}
	expect("# comment\r\n\r\n3,0 printf [%s] %t.%o '%t a' b\\ c ''\r\n1\techo one \\\r\n two\r\n* sh -c 'echo $SLURMD_NODENAME $0'\r\n", "conf x", 0,
		"0: [0.1][%t a][b c][][x]; 1: one two x; 2: b x; 3: [3.0][%t a][b c][][x]")
	for text, want := range map[string]string{
		"0-2 true":         "no line names task 3",
		"0-4 true":         "line 1: the step has no task 4",
		"0-3 true\n1 true": "line 2: task 1 already has a program",
		"* true\n1 true":   "line 2: the line with * must be the last",
		"true":             `line 1: "true": want task numbers below 65536, such as 0, 1-3,5 or *`,
		"* echo 'a":        "line 1: a quote is not closed",
		"0-3":              "line 1: no program follows the task numbers",
		"":                 "the file names no program",
	} {
		expect(text, "conf", 1, "srun: error: conf: "+want)
	}
	j.env = append(j.env, "SLURM_NTASKS=")
	expect("0-2 echo %t", "conf", 0, "0: 0; 1: 1; 2: 2")
}

func TestDistribution(t *testing.T) {
	j := newTestJob(t)
	const show = "echo $SLURM_PROCID$SLURMD_NODENAME"
	for options, want := range map[string]string{
		"-m block:cyclic": "0a; 1a; 2b; 3b", "-m cyclic -n2": "0a; 1b", "-m cyclic:block -wb": "0b; 1b",
		"-m arbitrary -w a,b": "0a; 1b", "-m arbitrary -w a,a,b": "0a; 1a; 2b",
	} {
		j.expect(j.command("srun "+options, show), 0, want)
	}
	for options, want := range map[string]string{
		"-m cyclic":               "=cyclic is supported only on one node, or with one task on each",
		"-m arbitrary":            "=arbitrary needs --nodelist, with the node of each task",
		"-m arbitrary -w a,b -n4": "=arbitrary: the step has 4 tasks, but --nodelist has 2 names",
		"-m arbitrary -w a,b,a":   "=arbitrary supports these nodes only in the order a,a,b",
		"-m block,Pack":           `: "block,Pack" is not supported: want block, cyclic or arbitrary`,
	} {
		j.expect(j.command("srun "+options, show), 1, "srun: error: --distribution"+want)
	}
}
