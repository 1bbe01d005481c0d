package proto

import (
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// MethodProcesses lists a job's processes, or signals one: ProcessesReq -> []Process.
const MethodProcesses = "job.processes"

// ProcessesReq asks for the processes of a user's job.
type ProcessesReq struct {
	Job    ids.Job `cbor:"1,keyasint"`
	UID    uint32  `cbor:"2,keyasint"`
	PID    uint32  `cbor:"3,keyasint,omitempty"` // only this process, without its arguments
	Signal *int    `cbor:"4,keyasint,omitempty"` // with PID: send this signal
}

// Process is a process of a job, with the PIDs that the job sees.
type Process struct {
	PID    uint32        `cbor:"1,keyasint"`
	Parent uint32        `cbor:"2,keyasint"`
	State  byte          `cbor:"3,keyasint"` // a letter of proc_pid_stat(5)
	CPU    time.Duration `cbor:"4,keyasint"`
	RSS    int64         `cbor:"5,keyasint"` // bytes
	Argv   [][]byte      `cbor:"6,keyasint"`
}
