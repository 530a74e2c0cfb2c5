// The audio processing. Nothing in this file knows about Quorate.

import decodeWav from "@audio/decode-wav";
import createWavEncoder from "@audio/encode-wav";
import { createMp3Encoder } from "wasm-media-encoders";

/** Mono audio, with samples from -1 to 1. */
export type Audio = { rate: number; samples: Float32Array };

/** Reads a WAV file, and mixes its channels. Throws if it is not one. */
export function readWav(bytes: Uint8Array): Audio {
  const { channelData: channels, sampleRate } = decodeWav(bytes);
  if (!channels[0]) throw new Error("the recording is empty");
  // At a tiny rate, a small file would last for days, and be cut into millions of chunks.
  if (sampleRate < 8000) throw new Error("the sample rate is below 8 kHz");
  const samples = channels[0].map(
    (_, index) =>
      channels.reduce((sum, channel) => sum + (channel[index] ?? 0), 0) / channels.length,
  );
  return { rate: sampleRate, samples };
}

export async function writeWav({ rate, samples }: Audio) {
  const encoder = await createWavEncoder({ sampleRate: rate, bitDepth: 16 });
  return Buffer.concat([encoder.encode([samples]), encoder.flush()]);
}

/** Cuts audio into pieces of this length. The last one may be shorter. */
export function cut({ rate, samples }: Audio, seconds: number): Audio[] {
  const size = rate * seconds;
  return Array.from({ length: Math.ceil(samples.length / size) }, (_, index) => ({
    rate,
    samples: samples.subarray(index * size, (index + 1) * size),
  }));
}

/** Brings audio to an RMS level of -20 dBFS, as far as that is possible without clipping. */
export function normalize({ rate, samples }: Audio): Audio {
  const rms = Math.sqrt(samples.reduce((sum, sample) => sum + sample ** 2, 0) / samples.length);
  const peak = samples.reduce((max, sample) => Math.max(max, Math.abs(sample)), 0);
  const gain = Math.min(0.1 / rms, 1 / peak, 10); // more would turn silence into noise
  return { rate, samples: samples.map((sample) => sample * gain) };
}

/** Encodes consecutive pieces of audio as one MP3 stream. `bitrate` is in kbit/s. */
export async function* toMp3(pieces: AsyncIterable<Audio>, bitrate: number) {
  const encoder = await createMp3Encoder();
  let isConfigured = false;
  for await (const { rate, samples } of pieces) {
    // The encoder checks that it supports the bitrate.
    if (!isConfigured) encoder.configure({ sampleRate: rate, channels: 1, bitrate: bitrate as 32 });
    isConfigured = true;
    yield encoder.encode([samples]).slice(); // the encoder reuses its buffer
  }
  yield encoder.finalize().slice();
}

/** A minute of music for those who have no recording at hand. Its second half is too quiet. */
export function sampleRecording(): Audio {
  const rate = 16_000;
  const melody = [0, 4, 7, 12, 9, 7, 4, 2, 0, 7, 9, 14, 12, 9, 7, 4]; // semitones above middle C
  const samples = new Float32Array(60 * rate).map((_, index) => {
    const time = index / rate;
    const pitch = 261.63 * 2 ** ((melody[Math.floor(time * 4) % melody.length] ?? 0) / 12);
    const age = time % 0.25;
    return (time < 30 ? 0.8 : 0.08) * Math.exp(-16 * age) * Math.sin(2 * Math.PI * pitch * age);
  });
  return { rate, samples };
}
