package rollback

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
)

func TestOutputFiles(t *testing.T) {
	w := newWorld(t)
	w.a.mount()
	w.b.mount()
	for i, c := range []struct{ before, after, job, want, doubt string }{
		{after: "tail out", want: "early\n"},
		{before: "echo other >>out", after: "cat out", want: "early\nother\n"},
		{after: "echo other >>out", want: "early\nlate\nother\nagain\n"},
		{after: "printf other >>out", want: "early\nlate\nother\nagain\n"},
		{after: "echo other >>out", job: "echo later >>out", want: "early\nlate\nother\nlater\nagain\n"},
		{after: "echo other >>out", job: ": >out", doubt: "out was changed on node NODE by user 0"},
		{after: ": >>out", want: "early\n"},
		{after: "cat data", doubt: "data was read on node NODE by user 0"},
	} {
		for _, n := range []*node{w.a, w.b} {
			dir := fmt.Sprintf("/t%d%v", i, n.cfg.Self)
			job, other := w.a.process(), n.process()
			first := job.follow("/")
			job.do("launch %s%s/out echo early", job.dir, dir)
			out, log := w.a.ino(dir+"/out"), job.follow("/v")
			w.ok(w.a.Hold(w.ctx, log, []Held{{Ino: out, Path: dir + "/out", Exact: true, AppendOnly: true}}))
			other.sh("cd ." + dir + "; :; " + c.before)
			job.sh("cd ." + dir + "; echo late >>out; echo late >>data")
			other.sh("cd ." + dir + "; " + c.after)
			job.sh("cd ." + dir + "; :; " + c.job)
			if c.doubt != "" {
				w.same(w.b.look(log).Doubt, "/unum"+dir+"/"+strings.Replace(c.doubt, "NODE", n.cfg.Self.String(), 1))
				continue
			}
			w.same(w.b.look(first).Doubt, "")
			w.ok(w.b.Remark(w.ctx, log, job.putBack(log, false), "again"))
			w.same(w.a.content(out), c.want)
			other.sh("test ! -e ." + dir + "/data")
		}
	}
}

// Two tasks with checkpoints share a new file in a new directory, and both restart from their beginning.
func TestTasksShareAnOutputFile(t *testing.T) {
	w := newWorld(t)
	w.a.mount()
	w.b.mount()
	tasks, logs := []*process{w.a.process(), w.b.process()}, []ids.Inode{}
	for i, task := range tasks {
		logs = append(logs, task.follow("/"))
		task.do("launch %s/new/out echo %d", task.dir, i)
	}
	tasks[0].sh("echo 2 >>new/out")
	for i, task := range tasks {
		task.putBack(logs[i], false)
	}
	w.same(w.a.content(w.a.ino("/new/out")), "0\n1\n2\n")
}

// The tag of an output file outlasts its job. A later job that writes at offsets must not run over another writer's bytes.
func TestFormerOutputFile(t *testing.T) {
	w := newWorld(t)
	w.a.mount()
	w.b.mount()
	earlier := w.a.process()
	earlier.follow("/")
	for name, writes := range map[string]string{"offsets": "echo late 1<>offsets", "both": "echo late >>both"} {
		earlier.do("launch %s/%s true", earlier.dir, name)
		job := w.a.process()
		log := job.follow("/")
		w.ok(w.a.Hold(w.ctx, log, []Held{{Ino: w.a.ino(name), Path: "/" + name, Exact: true}}))
		job.sh(writes)
		w.b.process().sh("echo other >>" + name)
		if doubt := w.b.look(log).Doubt; !strings.HasPrefix(doubt, "/unum/"+name+" was ") {
			t.Errorf("%s: %q", name, doubt)
		}
	}
}
