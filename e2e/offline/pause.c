/* The first process of a pod's sandbox: waits for a signal, reaps orphans. */
#include <signal.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

static void stop([[maybe_unused]] int signal) {
    _exit(0);
}

static void reap([[maybe_unused]] int signal) {
    while (waitpid(-1, nullptr, WNOHANG) > 0) {
    }
}

int main() {
    signal(SIGINT, stop);
    signal(SIGTERM, stop);
    signal(SIGCHLD, reap);
    for (;;)
        pause();
}
