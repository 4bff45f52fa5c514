/* Preloaded into a node, this kills it after the file operation whose number is in KILL_AFTER. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

static int count(int result) {
  static _Atomic int done;
  if (result >= 0 && ++done == atoi(getenv("KILL_AFTER"))) kill(getpid(), SIGKILL);
  return result;
}

int open64(const char *path, int flags, ...) {
  int file = REAL(open64)(path, flags, 0600);
  /* The files that reserve inodes are many, and all alike. */
  return flags & O_CREAT && !strstr(path, "/inodes/") ? count(file) : file;
}

int mkdir(const char *path, mode_t mode) { return count(REAL(mkdir)(path, mode)); }
int rename(const char *from, const char *to) { return count(REAL(rename)(from, to)); }
int unlink(const char *path) { return count(REAL(unlink)(path)); }
/* A sync follows each write that matters. */
int fsync(int file) { return count(REAL(fsync)(file)); }
int fdatasync(int file) { return count(REAL(fdatasync)(file)); }
