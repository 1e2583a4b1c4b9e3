# cython: language_level=3
"""A watchdog that ends the process after SIGTERM, without the GIL and without Python's signal handlers.

Python runs a handler only between two instructions of its main thread, which a long C call or a Qt loop never reaches.
So a handler in C precedes that of Python, and wakes a thread that Python does not know:

    SIGTERM ──> Python's handler ──remind_s──> Python's handler again ──kill_s──> SIGKILL
       └──> a second SIGTERM has the default action

Both times count from the signal. A handler that the program installs later replaces the handler in C too.
A forked child has no watchdog. It is a thread because macOS has no ``timer_create``, and ``alarm`` is the program's.

Rule: only the main thread calls ``watch`` and ``unwatch``.
"""

cdef extern from * nogil:
    """
    #include <errno.h>
    #include <fcntl.h>
    #include <poll.h>
    #include <pthread.h>
    #include <signal.h>
    #include <stdatomic.h>
    #include <time.h>
    #include <unistd.h>

    static struct sigaction zc_python_action;
    static pthread_t zc_main_thread, zc_watchdog_thread;
    static atomic_int zc_reading_fd = -1, zc_writing_fd = -1;
    static atomic_int zc_is_reminding;
    static atomic_llong zc_signal_ms = -1, zc_remind_ms, zc_kill_ms;

    static long long zc_now_ms(void) {
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
    }

    static long long zc_elapsed_ms(void) {
        long long signal_ms = zc_signal_ms;
        return signal_ms < 0 ? -1 : zc_now_ms() - signal_ms;
    }

    static int zc_has_action(void (*action)(int)) {
        struct sigaction current;
        return sigaction(SIGTERM, NULL, &current) == 0 && current.sa_handler == action;
    }

    static int zc_has_default_action(void) { return zc_has_action(SIG_DFL); }

    static void zc_terminate(void) {
        sigset_t only_sigterm;
        sigemptyset(&only_sigterm);
        sigaddset(&only_sigterm, SIGTERM);
        signal(SIGTERM, SIG_DFL);
        pthread_sigmask(SIG_UNBLOCK, &only_sigterm, NULL);
        raise(SIGTERM);
        _exit(128 + SIGTERM);           /* the first process of a container is immune to default actions */
    }

    static void zc_tell_thread(char command) {
        int fd = zc_writing_fd;
        if (fd >= 0 && write(fd, &command, 1) < 0) {}
    }

    static int zc_begin_deadline(void) {
        long long none = -1;
        if (!atomic_compare_exchange_strong(&zc_signal_ms, &none, zc_now_ms())) return 0;
        zc_tell_thread('s');
        return 1;
    }

    static void zc_on_sigterm(int number) {
        int saved_errno = errno;
        if (!atomic_exchange(&zc_is_reminding, 0) && !zc_begin_deadline()) zc_terminate();
        zc_python_action.sa_handler(number);
        errno = saved_errno;
    }

    /* Return 0 if the watchdog is stopped before that time. */
    static int zc_sleep_until(long long limit_ms) {
        struct pollfd commands = {zc_reading_fd, POLLIN, 0};
        long long left_ms;
        while ((left_ms = limit_ms - zc_elapsed_ms()) > 0) {
            if (poll(&commands, 1, left_ms < 86400000 ? (int)left_ms : 86400000) > 0) return 0;
        }
        return 1;
    }

    static void *zc_run_watchdog(void *unused) {
        static const char text[] = "zmqcluster: killing the process, because shutdown_s has passed since SIGTERM\\n";
        struct pollfd errors = {STDERR_FILENO, POLLOUT, 0};
        char command = 0;
        while (read(zc_reading_fd, &command, 1) < 0 && errno == EINTR) {}
        if (command != 's' || !zc_sleep_until(zc_remind_ms)) return NULL;
        if (zc_has_action(zc_on_sigterm)) {
            zc_is_reminding = 1;
            pthread_kill(zc_main_thread, SIGTERM);
        }
        if (!zc_sleep_until(zc_kill_ms)) return NULL;
        if (poll(&errors, 1, 0) > 0 && write(STDERR_FILENO, text, sizeof text - 1) < 0) {}
        kill(getpid(), SIGKILL);
        _exit(128 + SIGKILL);
    }

    static void zc_reset(void) {
        int writing_fd = atomic_exchange(&zc_writing_fd, -1), reading_fd = atomic_exchange(&zc_reading_fd, -1);
        if (writing_fd >= 0) close(writing_fd);
        if (reading_fd >= 0) close(reading_fd);
        zc_is_reminding = 0;
        zc_signal_ms = -1;
    }

    /* Without descriptors or threads there is no deadline, but a second SIGTERM still works. */
    static void zc_start_thread(void) {
        sigset_t all, before;
        int fds[2];
        if (pipe(fds) != 0) return;
        fcntl(fds[0], F_SETFD, FD_CLOEXEC);
        fcntl(fds[1], F_SETFD, FD_CLOEXEC);
        sigfillset(&all);
        pthread_sigmask(SIG_SETMASK, &all, &before);
        zc_main_thread = pthread_self();
        zc_reading_fd = fds[0];
        zc_writing_fd = fds[1];
        if (pthread_create(&zc_watchdog_thread, NULL, zc_run_watchdog, NULL) != 0) zc_reset();
        pthread_sigmask(SIG_SETMASK, &before, NULL);
    }

    static void zc_watch(long long remind_ms, long long kill_ms) {
        struct sigaction action;
        if (zc_signal_ms < 0) {
            zc_remind_ms = remind_ms;
            zc_kill_ms = kill_ms;
        }
        if (zc_writing_fd < 0) zc_start_thread();
        sigaction(SIGTERM, NULL, &action);
        if (zc_python_action.sa_handler == NULL && action.sa_handler != SIG_IGN) zc_python_action = action;
        if (action.sa_handler != SIG_DFL && action.sa_handler == zc_python_action.sa_handler) {
            action.sa_handler = zc_on_sigterm;
            sigaction(SIGTERM, &action, NULL);
        }
    }

    static void zc_unwatch(void) {
        if (zc_writing_fd >= 0) {
            zc_tell_thread('q');
            pthread_join(zc_watchdog_thread, NULL);
        }
        zc_reset();
    }

    static void zc_forget_parent(void) {
        if (zc_has_action(zc_on_sigterm)) sigaction(SIGTERM, &zc_python_action, NULL);
        zc_reset();
    }

    static int zc_guard_forks(void) { return pthread_atfork(NULL, NULL, zc_forget_parent); }
    """
    bint zc_has_default_action()
    bint zc_begin_deadline()
    long long zc_elapsed_ms()
    void zc_watch(long long remind_ms, long long kill_ms)
    void zc_unwatch()
    void zc_terminate()
    int zc_guard_forks()

cdef double LIMIT_S_MAX = 1e12          # for an infinite one


def has_default_action():
    """Unlike ``signal.getsignal``, this also knows the handlers that C libraries have installed."""
    return zc_has_default_action()


def watch(double remind_s, double kill_s):
    """Call it while SIGTERM has a handler of Python. A further call sets other times, unless the signal has arrived."""
    zc_watch(<long long>(min(remind_s, LIMIT_S_MAX) * 1000), <long long>(min(kill_s, LIMIT_S_MAX) * 1000))


def unwatch():
    """Cancel the deadline, and end the thread. Call it after the handler of Python was replaced. Idempotent."""
    zc_unwatch()


def begin_deadline():
    """For a handler of Python that was reached without the handler in C. Only the first call counts."""
    zc_begin_deadline()


def seconds_since_sigterm():
    """In any thread. Return None before the signal."""
    cdef long long elapsed_ms = zc_elapsed_ms()
    return None if elapsed_ms < 0 else elapsed_ms / 1000.0


def terminate():
    """End the process as the default action of SIGTERM does."""
    zc_terminate()


if zc_guard_forks():
    raise MemoryError
