<?php

declare(strict_types=1);

namespace Redislock\Tests;

use Symfony\Bundle\FrameworkBundle\FrameworkBundle;
use Symfony\Component\Config\Loader\LoaderInterface;
use Symfony\Component\HttpKernel\Kernel;

/** An application with the README's services. It writes into the working directory. */
final class SymfonyApp extends Kernel
{
    private const SKELETON = <<<'YAML'
        framework: {secret: any, lock: flock, http_method_override: false, php_errors: {log: false}}
        services:
            _defaults: {autowire: true, autoconfigure: true}
            factory: {alias: Symfony\Component\Lock\LockFactory, public: true}
            logger: {class: Psr\Log\NullLogger}
        YAML;

    /** @param string $yaml Further configuration. */
    public function __construct(string $url, private readonly string $yaml = '')
    {
        // Symfony expects this class, which Composer puts into each application.
        require_once 'Composer/InstalledVersions.php';

        parent::__construct('prod' . md5($yaml . PHP_VERSION), debug: false);
        $_ENV['REDIS_URL'] = $url;
    }

    public function get(string $service): object
    {
        $this->boot();

        return $this->getContainer()->get($service);
    }

    public function getProjectDir(): string
    {
        return getcwd();
    }

    public function registerBundles(): iterable
    {
        return [new FrameworkBundle()];
    }

    public function registerContainerConfiguration(LoaderInterface $loader): void
    {
        preg_match("/```yaml\nservices:(.*?)```/s", file_get_contents(__DIR__ . '/../README.md'), $example);

        foreach (['services' => self::SKELETON . $example[1], 'further' => $this->yaml] as $name => $yaml) {
            file_put_contents("{$this->getCacheDir()}/$name.yaml", $yaml);
            $loader->load("{$this->getCacheDir()}/$name.yaml");
        }
    }
}
