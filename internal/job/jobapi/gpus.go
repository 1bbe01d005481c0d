package jobapi

// GPUsVariable lists the node's numbers of the GPUs that a job can open, if it can open no others. The job knows each
// GPU by its place in this list.
const GPUsVariable = "UNUM_NODE_GPUS"
