// Each task publishes its rank through Slurm's PMI-2 client, and prints its rank, the size and the sum of all.
#include <slurm/pmi2.h>
#include <stdio.h>
#include <stdlib.h>

#define CHECK(call) if ((call) != PMI2_SUCCESS) { fprintf(stderr, "%s failed\n", #call); return 1; }

int main(void) {
  int spawned, size, rank, appnum, length, sum = 0;
  char job[64], key[32], value[32];
  CHECK(PMI2_Init(&spawned, &size, &rank, &appnum));
  CHECK(PMI2_Job_GetId(job, sizeof job));
  sprintf(key, "rank%d", rank);
  sprintf(value, "%d", rank);
  CHECK(PMI2_KVS_Put(key, value));
  CHECK(PMI2_KVS_Fence());
  for (int other = 0; other < size; other++) {
    sprintf(key, "rank%d", other);
    CHECK(PMI2_KVS_Get(job, PMI2_ID_NULL, key, value, sizeof value, &length));
    sum += atoi(value);
  }
  printf("%d %d %d\n", rank, size, sum);
  return PMI2_Finalize();
}
