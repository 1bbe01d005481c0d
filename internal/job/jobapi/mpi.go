package jobapi

const (
	// MPIDefaultSetting is the key of the cluster's record that has the default of srun --mpi, like Slurm's MpiDefault.
	MPIDefaultSetting = "settings/mpi-default"
	// MPIDefaultVariable gives a queued job the value that MPIDefaultSetting had at its submission, so that a step needs
	// no request for it.
	MPIDefaultVariable = "UNUM_MPI_DEFAULT"
)
