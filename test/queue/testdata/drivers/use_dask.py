from dask.distributed import Client
from dask_jobqueue import SLURMCluster

if __name__ == "__main__":
    with SLURMCluster(cores=1, memory="1GB", interface="eth0", log_directory="dask", scheduler_options={"dashboard_address": None, "interface": "eth0"}) as cluster:
        cluster.scale(jobs=2)
        with Client(cluster) as client:
            client.wait_for_workers(2, timeout=150)
            print(client.submit(sum, client.map(abs, range(-10, 0))).result())
