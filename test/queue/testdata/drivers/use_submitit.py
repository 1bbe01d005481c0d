import operator
import os
import signal

import submitit


def place():
    env = submitit.JobEnvironment()
    return env.global_rank, env.node, env.local_rank, env.num_tasks, len(env.hostnames)


class Resumes:
    """Waits for the warning before the time limit, on which submitit saves it and requeues the job."""

    def __call__(self, saved=False):
        while not saved:
            signal.pause()
        return os.environ["SLURM_RESTART_COUNT"]

    def checkpoint(self):
        return submitit.helpers.DelayedSubmission(self, saved=True)


def executor(**parameters):
    e = submitit.AutoExecutor(folder="submitit")
    assert e.cluster == "slurm", e.cluster
    e.update_parameters(timeout_min=5, slurm_partition="any")
    e.update_parameters(**parameters)
    return e


print(executor().submit(operator.add, 5, 7).result())
print([job.result() for job in executor(slurm_array_parallelism=3).map_array(operator.mul, [1, 2, 3, 4], [10] * 4)])
print(executor(nodes=2, tasks_per_node=2).submit(place).results())
print(executor(timeout_min=1, slurm_signal_delay_s=45).submit(Resumes()).result())
cancelled = executor().submit(signal.pause)
cancelled.cancel()
while (state := cancelled.get_info(mode="force")["State"]) in ("PENDING", "RUNNING", "COMPLETING"):
    pass
print(state)
