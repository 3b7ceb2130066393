<?php

declare(strict_types=1);

namespace Redislock\Internal;

/** @internal Keeps passwords out of var_dump() and print_r(). Clients, closures and frameworks have them inside. */
trait HidesPasswords
{
    /**
     * Shows only the class of an object that is not from this package.
     *
     * It declares no return type, so that a subclass may have its own method without one.
     *
     * @return array<string, mixed>
     */
    public function __debugInfo()
    {
        $properties = get_mangled_object_vars($this);

        foreach ($properties as $name => $value) {
            if (is_object($value) && !str_starts_with($value::class, 'Redislock\\')) {
                $properties[$name] = get_debug_type($value);
            }
        }

        return $properties;
    }
}
