package agent

import (
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/batch"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/proto"
)

// outputLog is what a detached job has printed, of which other nodes keep copies.
type outputLog struct{ j *job }

// complete completes the copies of the log of a program that has exited. If the log shows that only the launcher of a
// queued job has run, it sets x.unlaunched.
func (ol *outputLog) complete(x *exitState) {
	if !x.exited {
		return
	}
	j := ol.j
	var heads [2][]byte
	if j.queued {
		for i, name := range logs.Streams {
			r, buf := logs.NewReader(j.dir, name, 0), make([]byte, proto.MaxReason)
			n, _, _ := r.Read(buf)
			heads[i] = buf[:n]
			r.Close()
		}
	}
	if !j.queued || len(heads[0])+len(heads[1]) > 0 { // most tasks write to files, and need not wait for empty copies
		j.m.copies.Complete(j.record())
	}
	text, lacks := batch.Failure(x.code, heads[1])
	if text == "" {
		return
	}
	if text = fmt.Sprintf("node %v: %s", j.m.cfg.Self, strings.ToValidUTF8(text, "?")); lacks || j.record().Local.Visitor {
		x.unlaunched = declinedTask(text)
	} else {
		x.unlaunched = &proto.Ending{State: jobstate.Exited, Code: x.code, Text: text}
	}
}
