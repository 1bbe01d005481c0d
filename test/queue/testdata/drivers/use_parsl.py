import parsl
from parsl.addresses import address_by_interface
from parsl.config import Config
from parsl.executors import HighThroughputExecutor
from parsl.launchers import SrunLauncher
from parsl.providers import SlurmProvider


@parsl.python_app
def square(x):
    return x * x


if __name__ == "__main__":
    provider = SlurmProvider(partition="any", nodes_per_block=2, launcher=SrunLauncher(), walltime="00:05:00")
    executor = HighThroughputExecutor(address=address_by_interface("eth0"), max_workers_per_node=1, provider=provider)
    with parsl.load(Config(executors=[executor], usage_tracking=0)):
        print(sum(f.result() for f in [square(x) for x in range(10)]))
