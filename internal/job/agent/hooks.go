package agent

import (
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/proto"
)

// hooks is a job's life: for each phase, what the job's parts do, in that order. The order is behaviour. To add a
// feature, give it a type in features, and list its methods here under the phases that it needs.
//
// A restart is a new job with the next incarnation. A job that arrives by migration or from a checkpoint has no
// start of its own: packages migrate and checkpoint ask for its network, root and GPUs (adapters.go), and the phases
// continue at running. A job that migrates away skips exited, ending and final.
type hooks struct {
	admitted     []func()                   // the manager has taken the job; Manager.mu is held
	beforeCreate []func(*driver.Spec) error // job.start: there is no task yet; all run, and the first error counts
	beforeStart  []func(*driver.Spec) error // job.start: the task exists; the first error ends the start
	afterStart   []func(failed bool)        // job.start returns
	running      []func()                   // the program runs under this daemon, whoever has started it
	afterWait    []func()                   // the program has ended, or this daemon leaves it to the next

	exited []func(*exitState)                              // job.conclude: nobody knows of the end yet
	ending []func(*exitState, *proto.Ending) *proto.Ending // job.conclude: each may amend the end; job.mu is held

	// job.concludeRecovered has these in place of exited. It reaps the task between the two.
	recoveredExited []func(*exitState)
	recoveredReaped []func(*exitState) // only if the program has exited by itself

	final    []func(*proto.Ending) *proto.Ending // job.finish, whether or not the program ran; job.mu is held
	released []func()                            // the manager lets go of the job, however far that has come
}

// hooksOf returns the hooks of a job that has its parts and policies.
func hooksOf(j *job) hooks {
	return hooks{
		admitted: []func(){
			j.root.recover,
			j.checkpoints.startPeriodic,
		},
		beforeCreate: []func(*driver.Spec) error{
			j.mount.await,
			j.secrets.add,
			j.session.begin,
		},
		beforeStart: []func(*driver.Spec) error{
			j.network.connect,
			j.transaction.enter,
			j.completeSpec, // the environment names the network's address
			j.pipes.create,
			j.root.choose,
			j.gpus.assign, // adds the GPU driver's files to the root
		},
		afterStart: []func(bool){
			j.transaction.releaseView,
			j.pipes.offer,
		},
		running: []func(){
			j.limit.arm,
			j.memory.spareSurvivors,
			j.steps.watch,
			j.session.watch,
			j.network.followProvider,
		},
		afterWait: []func(){
			j.limit.disarm,
		},
		exited: []func(*exitState){
			j.session.kill,
			j.steps.killParts,
			j.steps.cancelRunning,
			j.scratch.moveOut,
			j.network.disconnect,
			j.awaitClosedFiles,
			j.root.verify,
			j.published.check,
			j.author.flushAtExit,
			j.transaction.checkInput,
			j.log.complete,
		},
		ending: []func(*exitState, *proto.Ending) *proto.Ending{
			j.published.failIfLost,
			j.author.failIfUnflushed,
			j.transaction.reportExit, // last, so that a job that has lost a write does not commit
		},
		recoveredExited: []func(*exitState){
			j.session.kill,
			j.steps.killParts,
			j.steps.cancelRunning,
			j.network.disconnect,
			j.scratch.moveOut,
		},
		recoveredReaped: []func(*exitState){
			j.root.verify,
			j.author.flushAtExit,
			j.log.complete,
			j.published.check,
		},
		final: []func(*proto.Ending) *proto.Ending{
			j.steps.includeParts,
			j.restart.outcome,
		},
		released: []func(){
			j.network.release,
			j.checkpoints.unfollow,
		},
	}
}

// runHooks runs the hooks of a phase that has no argument.
func runHooks(phase []func()) {
	for _, hook := range phase {
		hook()
	}
}
