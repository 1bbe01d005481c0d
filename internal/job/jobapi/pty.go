package jobapi

// Pty is a pseudo-terminal that a job has made.
type Pty struct {
	Number int  `cbor:"1,keyasint"`           // in /dev/pts
	PID    int  `cbor:"2,keyasint"`           // in the job, of a process that has its master
	FD     int  `cbor:"3,keyasint"`           // that process's descriptor
	Slave  bool `cbor:"4,keyasint,omitempty"` // the job has the slave open too
}
