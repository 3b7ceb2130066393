<?php

// Starts the PHPUnit that belongs to this PHP.

declare(strict_types=1);

require 'PHPUnit/Autoload.php';
require __DIR__ . '/autoload.php';

$isOld = class_exists(PHPUnit\TextUI\Command::class);

exit($isOld ? PHPUnit\TextUI\Command::main() : (new PHPUnit\TextUI\Application())->run($argv));
