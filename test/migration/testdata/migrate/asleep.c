// Sleeps in the kernel, where only SIGKILL reaches it, until there is a file "wake": it is the parent
// of a vfork. Then makes a file "awake". Ends when there is a file "stop".
#include <fcntl.h>
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>

int main(void) {
	if (vfork() == 0) {
		close(open("ready", O_WRONLY | O_CREAT, 0600));
		while (access("wake", F_OK)) usleep(10000);
		_exit(3);
	}
	int status;
	wait(&status);
	close(open("awake", O_WRONLY | O_CREAT, 0600));
	while (access("stop", F_OK)) usleep(10000);
	printf("child %d\n", WEXITSTATUS(status));
	return 7;
}
