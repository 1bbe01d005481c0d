// Package consent decides whether a job may be moved although nobody has asked for that move. It does no I/O.
//
// A move restarts a job's CPU clocks and changes its host name, and no inspection can show whether the job's result depends
// on either. Every automatic move therefore needs the consent of the job's user or of an administrator.
package consent

import (
	"slices"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sched/policy"
)

// Settings is what administrators have said about automatic moves. The zero value allows none.
type Settings struct {
	Balance    string   // the value of policy.BalanceSetting
	Partitions []string // that are marked movable
}

// Job is what is known of a job when an automatic move is considered.
type Job struct {
	Choice    jobstate.Movable
	Queued    bool
	Script    bool // it was written for Slurm or PBS, which never move a job
	Partition string
}

// Balances reports whether the balancer runs.
func (s *Settings) Balances() bool {
	return s.Balance == policy.BalanceOn || s.Balance == policy.BalanceSubmitted || s.Balance == policy.BalanceMovable
}

// WhyNotBalance says why a job must not be moved only to speed up or start jobs, or returns "".
func (s *Settings) WhyNotBalance(j Job) string {
	switch why := s.WhyNotEvacuate(j); {
	case why != "", s.allows(j), j.Queued && s.Balance == policy.BalanceSubmitted:
		return why
	case j.Queued:
		return "a move restarts its CPU clocks; to allow that, use --movable, Movable=YES on its partition, or unum balance submitted"
	}
	return "a move restarts its CPU clocks; to allow that, use --movable or unum balance on"
}

// WhyNotEvacuate says why a job must not be moved off a node that is to sleep or that its owner has reclaimed, or returns "".
// The administrator who has enabled those features has consented for all jobs but scripts.
func (s *Settings) WhyNotEvacuate(j Job) string {
	switch {
	case j.Choice == jobstate.MovableNo:
		return jobstate.AskedToStay
	case j.Script && !s.allows(j):
		return "it is a Slurm or PBS script; to allow automatic moves, use sbatch --movable, Movable=YES on its partition, or unum balance on"
	}
	return ""
}

// allows reports whether somebody has allowed every automatic move of a job that has not asked to stay.
func (s *Settings) allows(j Job) bool {
	return j.Choice == jobstate.MovableYes || s.Balance == policy.BalanceOn || slices.Contains(s.Partitions, j.Partition)
}
