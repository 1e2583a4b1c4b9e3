/* Switches for callgrind and for the clocks. instructions.py preloads this library, and marks.py calls it.
 *
 * While the clock is slow, the timeouts of waits are as much longer. Afterwards it goes on from where it is, so it
 * differs from the kernel's. The waits below are those that CPython, libuv and libzmq use. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <time.h>
#include <valgrind/callgrind.h>

#define SECOND_NS INT64_C(1000000000)
#define YEAR_NS (365 * 86400 * SECOND_NS)

/* The function of libc that one of this file replaces. */
#define ORIGINAL(name) ({ static __typeof__(name) *found; found ? found : (found = dlsym(RTLD_NEXT, #name)); })

/* One moment on both clocks, and how many times slower the program's runs from then on. */
typedef struct {
    int64_t kernel_ns, program_ns, slowness;
} Reading;

static Reading last_switch = {.slowness = 1};
static int64_t wall_ahead_ns; /* of the program's clock, at the last switch */
static atomic_flag is_locked = ATOMIC_FLAG_INIT; /* a mutex would add 1 % to the count of a message */

static inline void lock(void) {
    while (atomic_flag_test_and_set(&is_locked)) sched_yield();
}

static inline void unlock(void) {
    atomic_flag_clear(&is_locked);
}

static inline int64_t to_ns(const struct timespec *time) {
    return time->tv_sec * SECOND_NS + time->tv_nsec;
}

static inline struct timespec from_ns(uint64_t time_ns) {
    return (struct timespec){.tv_sec = time_ns / SECOND_NS, .tv_nsec = time_ns % SECOND_NS};
}

static inline Reading read_locked(void) {
    struct timespec now;
    ORIGINAL(clock_gettime)(CLOCK_MONOTONIC, &now);
    int64_t passed_ns = (to_ns(&now) - last_switch.kernel_ns) / last_switch.slowness;
    return (Reading){to_ns(&now), last_switch.program_ns + passed_ns, last_switch.slowness};
}

static inline Reading read_clocks(void) {
    lock();
    Reading now = read_locked();
    unlock();
    return now;
}

static int kernel_timeout_ms(int timeout_ms) {
    if (timeout_ms <= 0) return timeout_ms;
    int64_t longer_ms = timeout_ms * last_switch.slowness;
    return longer_ms < INT_MAX ? longer_ms : INT_MAX;
}

static struct timespec kernel_deadline(const struct timespec *deadline) {
    Reading now = read_clocks();
    int64_t left_ns = to_ns(deadline) - now.program_ns;
    if (left_ns < 0) left_ns = 0;
    return from_ns(now.kernel_ns + (left_ns < YEAR_NS / now.slowness ? left_ns * now.slowness : YEAR_NS));
}

/* --- for marks.py */

void start_counting(void) {
    CALLGRIND_START_INSTRUMENTATION;
}

void stop_counting(void) {
    CALLGRIND_STOP_INSTRUMENTATION;
}

void switch_clock(int skipped_s, int slowness) {
    lock();
    last_switch = read_locked();
    last_switch.program_ns += skipped_s * SECOND_NS;
    last_switch.slowness = slowness;
    struct timespec wall;
    ORIGINAL(clock_gettime)(CLOCK_REALTIME, &wall);
    wall_ahead_ns = to_ns(&wall) - last_switch.program_ns;
    unlock();
}

/* --- in place of libc's functions */

int clock_gettime(clockid_t clock, struct timespec *now) {
    /* A publisher tells a burst from single messages by the wall clock, so that must be slow too. */
    if (clock == CLOCK_REALTIME && last_switch.slowness > 1) {
        *now = from_ns(read_clocks().program_ns + wall_ahead_ns);
        return 0;
    }
    if (clock != CLOCK_MONOTONIC && clock != CLOCK_MONOTONIC_COARSE) return ORIGINAL(clock_gettime)(clock, now);
    *now = from_ns(read_clocks().program_ns);
    return 0;
}

int poll(struct pollfd *files, nfds_t count, int timeout_ms) {
    return ORIGINAL(poll)(files, count, kernel_timeout_ms(timeout_ms));
}

int epoll_wait(int epoll, struct epoll_event *events, int count, int timeout_ms) {
    return ORIGINAL(epoll_wait)(epoll, events, count, kernel_timeout_ms(timeout_ms));
}

int epoll_pwait(int epoll, struct epoll_event *events, int count, int timeout_ms, const sigset_t *signals) {
    return ORIGINAL(epoll_pwait)(epoll, events, count, kernel_timeout_ms(timeout_ms), signals);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *deadline) {
    struct timespec until = clock == CLOCK_MONOTONIC ? kernel_deadline(deadline) : *deadline;
    return ORIGINAL(sem_clockwait)(semaphore, clock, &until);
}

int sem_timedwait(sem_t *semaphore, const struct timespec *deadline) {
    if (last_switch.slowness == 1) return ORIGINAL(sem_timedwait)(semaphore, deadline);
    struct timespec until = from_ns(to_ns(deadline) - wall_ahead_ns);
    return sem_clockwait(semaphore, CLOCK_MONOTONIC, &until);
}

/* Their condition variables are all set to the monotonic clock. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    struct timespec until = kernel_deadline(deadline);
    return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, &until);
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    struct timespec until = clock == CLOCK_MONOTONIC && flags == TIMER_ABSTIME ? kernel_deadline(time) : *time;
    return ORIGINAL(clock_nanosleep)(clock, flags, &until, left);
}
