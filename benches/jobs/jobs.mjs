// One side of a queue of jobs: puts numbered jobs, or does them. Or one of a chat: says numbers, or hears them. See ../jobs.sh.
//
// node jobs.mjs MODULES LIBRARY put|work HOST:PORT FILE A_SECOND
//
// The file gets the number of each job that was acknowledged, or done, a line each. A chat listener writes 0 first.
import { appendFileSync } from 'node:fs'
import { createRequire } from 'node:module'

const [modules, library, role, address, file, aSecond] = process.argv.slice(2)
const load = createRequire(`${modules}/package.json`)
const [host, port] = address.split(':')
const note = number => appendFileSync(file, `${number}\n`)

// Each gives what puts a job, and what does jobs from now on.
const libraries = {
  bullmq() {
    const { Queue, Worker } = load('bullmq')
    const connection = { host, port: Number(port), maxRetriesPerRequest: null }
    const options = { removeOnComplete: true, attempts: 20, backoff: 500 }
    const stalled = { stalledInterval: 5000, lockDuration: 10000, maxStalledCount: 100 }
    return {
      put: () => {
        const queue = new Queue('bullmq', { connection })
        queue.on('error', () => {})
        return number => queue.add('job', { number }, options)
      },
      work: () => {
        const worker = new Worker('bullmq', async job => note(job.data.number), { connection, concurrency: 5, ...stalled })
        worker.on('error', () => {})
      },
    }
  },
  bull() {
    const Queue = load('bull')
    const settings = { stalledInterval: 5000, lockDuration: 10000, maxStalledCount: 100 }
    const redis = { host, port: Number(port), maxRetriesPerRequest: null, enableReadyCheck: false }
    const queue = new Queue('bull', { redis, settings })
    queue.on('error', () => {})
    return {
      put: () => number => queue.add({ number }, { removeOnComplete: true, attempts: 20, backoff: 500 }),
      work: () => queue.process(5, async job => note(job.data.number)).catch(() => process.exit(1)),
    }
  },
  'bee-queue'() {
    const Queue = load('bee-queue')
    const redis = { host, port: Number(port), retry_strategy: () => 500 }
    const queue = new Queue('bee', {
      redis, isWorker: role === 'work', getEvents: false, sendEvents: false, stallInterval: 5000, removeOnSuccess: true,
    })
    queue.on('error', () => {})
    return {
      put: () => number => queue.createJob({ number }).retries(20).save(),
      work: () => {
        queue.process(5, async job => note(job.data.number))
        queue.checkStalledJobs(5000)
      },
    }
  },
  'socket.io'() {
    const { Server } = load('socket.io')
    const { createAdapter } = load('@socket.io/redis-streams-adapter')
    const Redis = load('ioredis')
    const store = new Redis({ host, port: Number(port), maxRetriesPerRequest: null })
    store.on('error', () => {})
    const server = new Server({ adapter: createAdapter(store), connectionStateRecovery: {} })
    server.listen(0)
    const client = load('socket.io-client').io(`http://127.0.0.1:${server.httpServer.address().port}`)
    // What is stored has a place in the stream. What could not be stored is said to clients of the same server all the same.
    client.on('said', (number, place) => place && note(number))
    return {
      // A sender receives its own message once it is stored. That is the acknowledgement.
      put: () => number => {
        server.emit('said', number)
        return Promise.reject()
      },
      work: () => client.once('connect', () => store.ping().then(() => note(0))),
    }
  },
}

const { put, work } = libraries[library]()
if (role === 'work') {
  work()
} else {
  const add = put()
  // What a process before this one has put is not put again.
  let number = Date.now()
  setInterval(() => {
    const mine = number++
    add(mine).then(() => note(mine), () => {})
  }, 1000 / Number(aSecond))
}
