/** The client libraries, each in its oldest and its newest supported version. */
import { Cluster, Redis } from "ioredis";
import Redis5, { Cluster as Cluster5 } from "ioredis-5";
import { createClient, createCluster, createSentinel } from "redis";
import {
  createClient as createClient5,
  createCluster as createCluster5,
  createSentinel as createSentinel5,
} from "redis-5";
import type { Client } from "redislock-client";

export interface Opened {
  client: Client;
  close(): unknown;
}

export interface Library {
  name: string;
  open(port: number): Promise<Opened>;
  openCluster(port: number): Promise<Opened>;
  /** A client that follows the primary "primary" of the Sentinel at this port. */
  openSentinel(port: number): Promise<Opened>;
}

const ioredisSentinel = (port: number) => ({
  name: "primary",
  sentinels: [{ host: "127.0.0.1", port }],
  failoverDetector: true,
});
const nodeRedisSentinel = (port: number) => ({ name: "primary", sentinelRootNodes: [{ host: "127.0.0.1", port }] });

export const quiet = <T extends { on(event: "error", listener: () => void): unknown }>(client: T): T => {
  client.on("error", () => {});
  return client;
};

export const ioredis: Library = {
  name: "ioredis",
  async open(port) {
    const client = quiet(new Redis(port, "127.0.0.1"));
    return { client, close: () => client.disconnect() };
  },
  async openCluster(port) {
    const client = quiet(new Cluster([{ host: "127.0.0.1", port }]));
    await client.ping();
    return { client, close: () => client.disconnect() };
  },
  async openSentinel(port) {
    const client = quiet(new Redis(ioredisSentinel(port)));
    await client.ping();
    return { client, close: () => client.disconnect() };
  },
};

export const nodeRedis: Library = {
  name: "node-redis",
  async open(port) {
    const client = await quiet(createClient({ url: `redis://127.0.0.1:${port}` })).connect();
    return { client, close: () => client.destroy() };
  },
  async openCluster(port) {
    const client = quiet(createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] }));
    await client.connect();
    return { client, close: () => client.destroy() };
  },
  async openSentinel(port) {
    const client = quiet(createSentinel(nodeRedisSentinel(port)));
    await client.connect();
    return { client, close: () => client.destroy() };
  },
};

export const ioredis5: Library = {
  name: "ioredis 5.0.0",
  async open(port) {
    const client = quiet(new Redis5.default(port, "127.0.0.1"));
    return { client, close: () => client.disconnect() };
  },
  async openCluster(port) {
    const client = quiet(new Cluster5([{ host: "127.0.0.1", port }]));
    await client.ping();
    return { client, close: () => client.disconnect() };
  },
  async openSentinel(port) {
    const client = quiet(new Redis5.default(ioredisSentinel(port)));
    await client.ping();
    return { client, close: () => client.disconnect() };
  },
};

export const nodeRedis5: Library = {
  name: "node-redis 5.0.0",
  async open(port) {
    const client = await quiet(createClient5({ url: `redis://127.0.0.1:${port}` })).connect();
    return { client, close: () => client.isOpen && client.destroy() };
  },
  async openCluster(port) {
    const client = quiet(createCluster5({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }] }));
    await client.connect();
    return { client, close: () => client.destroy() };
  },
  async openSentinel(port) {
    const client = quiet(createSentinel5(nodeRedisSentinel(port)));
    await client.connect();
    return { client: client as unknown as Client, close: () => client.destroy() };
  },
};

export const current = [ioredis, nodeRedis];
export const all = process.env.THOROUGH === "yes" ? [...current, ioredis5, nodeRedis5] : current;
