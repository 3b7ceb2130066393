<?php

// The program `artisan` of one machine, for test_scheduler.py. The variable MACHINE has its settings.
// Tasks and errors append lines to files in the working directory, which all machines share.

declare(strict_types=1);

use Illuminate\Console\Events\ScheduledTaskFailed;
use Illuminate\Console\Events\ScheduledTaskFinished;
use Illuminate\Console\Events\ScheduledTaskSkipped;
use Illuminate\Console\Scheduling\Schedule;
use Illuminate\Console\Scheduling\ScheduleFinishCommand;
use Illuminate\Console\Scheduling\ScheduleRunCommand;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Foundation\Console\Kernel;
use Illuminate\Support\Carbon;
use Redislock\Tests\LaravelApp;
use Symfony\Component\Console\Input\ArgvInput;
use Symfony\Component\Console\Output\ConsoleOutput;

require __DIR__ . '/autoload.php';

const ARTISAN_BINARY = __FILE__;

function note(string $file, string $line): void
{
    file_put_contents($file, "$line\n", FILE_APPEND | LOCK_EX);
}

/** Works until so many other machines have passed the task. `withoutOverlapping` lets a latecomer run it again. */
function work(string $task, int $otherMachines = 0): void
{
    $giveUpAt = time() + 60;

    while (count(array_diff(file("passed $task"), [getenv('MACHINE_NAME') . "\n"])) < $otherMachines) {
        if (time() > $giveUpAt) {
            throw new RuntimeException("the other machines have not passed the task $task");
        }
        usleep(20_000);
    }

    note('runs', $task);
}

/** Laravel's clock shows this time until the scheduler has found the due tasks, and then runs on from there. */
function setClock(string $time, Schedule $schedule): void
{
    $offset = null;
    Carbon::setTestNow($time);

    $schedule->events()[0]->when(function () use ($time, &$offset): bool {
        $offset ??= strtotime($time) - time();
        Carbon::setTestNow(fn ($realNow) => $realNow->modify("$offset seconds"));

        return true;
    });
}

$machine = json_decode(getenv('MACHINE'), associative: true);

$app = LaravelApp::boot($machine['redis'], $machine['store']);
$app->setBasePath(getcwd());
$app->register(Illuminate\Filesystem\FilesystemServiceProvider::class);
$app->register(Illuminate\Foundation\Providers\FoundationServiceProvider::class);

$app->instance(ExceptionHandler::class, new class ($app) extends Illuminate\Foundation\Exceptions\Handler {
    public function report(Throwable $error): void
    {
        note('errors', $error->getMessage());
    }
});

$app['events']->listen(ScheduledTaskFailed::class, fn ($failure) => note('failures', $failure->task->description));
$app['events']->listen(
    [ScheduledTaskFinished::class, ScheduledTaskSkipped::class],
    fn ($outcome) => note("passed {$outcome->task->description}", getenv('MACHINE_NAME')),
);

$kernel = new class ($app, $app['events']) extends Kernel {
    protected $bootstrappers = [];
    protected $commands = [ScheduleRunCommand::class, ScheduleFinishCommand::class];
};
$app->instance(Illuminate\Contracts\Console\Kernel::class, $kernel);
$kernel->command('work {task} {otherMachines=0}', fn ($task, $otherMachines) => work($task, (int) $otherMachines));

$schedule = new Schedule();
$app->instance(Schedule::class, $schedule);
eval($machine['tasks']);

// Cron starts all machines at the same moment, however long PHP takes to load on a busy test machine.
if ($argv[1] === 'schedule:run') {
    array_map(fn ($task) => touch("passed $task->description"), $schedule->events());

    echo "ready\n";
    setClock(trim(fgets(STDIN)), $schedule);
}

exit($kernel->handle(new ArgvInput(), new ConsoleOutput()));
